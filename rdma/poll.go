package rdma

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"

	"rfs/transport/tcp"
	"rfs/verbs"
)

var errNoCredit = errors.New("rdma: the peer sends more messages than it has credits")

// progress is what a batch of completions has brought a queue pair.
type progress struct {
	begun   bool
	sent    bool // send requests have completed, up to last
	last    uint32
	credits int // returned by the peer
}

// Run implements tcp.QPair. The poller of the queue pair's group calls received, so other queue pairs wait meanwhile.
func (q *qpair) Run(received func(msg []byte) error) error {
	q.group.do(func() {
		q.received = received
		for _, msg := range q.early {
			q.deliver(msg)
		}
		q.early = nil
		q.settle()
		q.postLeftover()
	})
	<-q.failed
	q.stop()
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.err
}

// stop fails the queue pair, and returns when the messages that arrived before are delivered.
func (q *qpair) stop() {
	q.Fail()
	q.removed.Do(func() { q.group.remove(q) })
}

// begin reports whether this is the first completion of q in a batch. If the batch has several, posting is left to the
// poller from now on.
func (q *qpair) begin(several bool) bool {
	if q.got.begun {
		return false
	}
	q.got.begun = true
	if several {
		q.mu.Lock()
		q.polling = true
		q.mu.Unlock()
	}
	return true
}

// complete handles a completion. It goes on after an error, because messages may have arrived before the error.
func (q *qpair) complete(w *verbs.WC) {
	switch {
	case w.Status != 0:
		q.abort(fmt.Errorf("rdma: %s: %w", q.d.c.Name(), verbs.Err(w)))
	case w.ID&isReceive == 0:
		q.got.last, q.got.sent = uint32(w.ID), true
	case q.pool != nil:
		q.receive(&q.pool.inbox, w)
		q.freed++
	default:
		q.receive(&q.in, w)
		n, err := q.in.free(slotOf(w))
		if q.freed += n; err != nil {
			q.abort(err)
		}
	}
}

func (q *qpair) receive(from *inbox, w *verbs.WC) {
	q.got.credits += int(bits.ReverseBytes32(w.ImmBE))
	q.deliver(from.slot(slotOf(w))[:w.ByteLen])
}

// deliver passes a message on, or keeps a copy until Run is called.
func (q *qpair) deliver(msg []byte) {
	var err error
	switch {
	case len(msg) == 0 || q.malformed:
	case q.received != nil:
		err = q.received(msg)
	case len(q.early) < receives:
		q.early = append(q.early, bytes.Clone(msg))
	default:
		err = errNoCredit
	}
	if err != nil {
		q.malformed = true
		q.abort(err)
	}
}

// settle ends a batch of completions. The peer gets no credits back before Run is called.
func (q *qpair) settle() {
	q.mu.Lock()
	q.credits += q.got.credits
	if q.received != nil {
		q.unannounced += q.freed
		q.freed = 0
	}
	var done *tcp.Work
	if q.got.sent {
		done = q.completeSends(q.got.last)
	}
	q.mu.Unlock()
	q.got = progress{}
	notifyOwners(done, nil)
}

// postLeftover posts the work that callers have left to the poller. The poller must call it before it sleeps.
func (q *qpair) postLeftover() {
	q.mu.Lock()
	q.polling = false
	empty, _ := q.wantsEmptyMessage()
	q.unlockAndPost(q.head != nil || empty)
}

// completeSends ends all requests up to id, since they complete in order. It returns the work
// that is done. q.mu is held.
func (q *qpair) completeSends(id uint32) (list *tcp.Work) {
	end := &list
	for {
		s := q.slot(q.done)
		at := q.done &^ isReceive
		if s.work != nil {
			*end, end = s.work, &s.work.Next
		}
		if s.ring != nil {
			s.ring.free(s.end)
		}
		*s = sendSlot{}
		q.done++
		if at == id {
			break
		}
	}
	q.out.repay()
	if q.done == q.next {
		q.idle.Broadcast()
	}
	return list
}
