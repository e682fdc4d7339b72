package rdma

import (
	"fmt"
	"math/bits"
	"runtime"

	"rfs/transport"
	"rfs/transport/tcp"
	"rfs/verbs"
)

// Run implements tcp.QPair. It polls the queue pair's completion queue, unless the device has a shared busyPoller.
func (q *qpair) Run(received func(msg []byte) error) error {
	q.received = received
	if q.d.poller != nil {
		q.d.poller.serve(q)
	} else {
		for q.handle(q.cq.Next(q.ctx, q.wc[:])) {
			// Let the goroutines that the completions woke run first, so that their new work is posted in one call.
			runtime.Gosched()
			q.postLeftover()
			q.countCalls()
		}
	}
	// Messages that arrived before the failure are in the queue by now.
	for {
		n, err := q.cq.Poll(q.wc[:])
		if n == 0 || err != nil {
			break
		}
		_ = q.complete(n)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.err
}

// handle handles the result of a poll. It reports false if the queue pair has failed.
func (q *qpair) handle(n int, err error) bool {
	if err == nil {
		err = q.complete(n)
	}
	if err != nil {
		q.fail(err)
	}
	return err == nil
}

// complete handles n completions. After an error it goes on, because messages may have
// arrived before the error.
func (q *qpair) complete(n int) (err error) {
	q.mu.Lock()
	q.polling = n > 1
	q.mu.Unlock()
	last, sends, credits := uint32(0), false, 0
	for i := range q.wc[:n] {
		w := &q.wc[i]
		switch {
		case uint32(w.ID>>32) != q.epoch:
			q.d.f.stats.stale.Add(1)
		case w.Status != 0:
			if err == nil {
				err = fmt.Errorf("rdma: %s: %w", q.d.c.Name(), verbs.Err(w))
			}
		case w.ID&isReceive == 0:
			last, sends = uint32(w.ID), true
		default:
			slot := uint32(w.ID) &^ isReceive
			credits += int(bits.ReverseBytes32(w.ImmBE))
			if w.ByteLen > 0 && !q.malformed {
				if e := q.received(q.recvBuf.Bytes()[slot*transport.MaxMessage:][:w.ByteLen]); e != nil {
					q.malformed, err = true, e
				}
			}
			q.freeReceive(slot)
		}
	}
	free := 0
	if len(q.recvWR) >= receiveBatch && err == nil {
		free = len(q.recvWR)
		err = q.postReceives()
	}
	q.mu.Lock()
	q.credits += credits
	q.unannounced += free
	var done *tcp.Work
	if sends {
		done = q.completeSends(last)
	}
	q.mu.Unlock()
	notifyOwners(done, nil)
	return err
}

// postLeftover posts the work that callers have left to the poller. The poller must call it before it sleeps.
func (q *qpair) postLeftover() {
	q.mu.Lock()
	q.polling = false
	q.unlockAndPost(q.head != nil || q.unannounced >= announceAt || q.draining)
}

// completeSends ends all requests up to id, since they complete in order. It returns the work
// that is done. q.mu is held.
func (q *qpair) completeSends(id uint32) (list *tcp.Work) {
	end := &list
	for {
		s := &q.inFlight[q.done%sendWRs]
		at := q.done &^ isReceive
		if s.work != nil {
			*end, end = s.work, &s.work.Next
		}
		q.freedTo = s.end
		*s = sendSlot{}
		q.done++
		if at == id {
			break
		}
	}
	if q.done == q.next {
		q.idle.Broadcast()
	}
	return list
}

// freeReceive queues a receive buffer for the next postReceives.
func (q *qpair) freeReceive(slot uint32) {
	q.recvWR = append(q.recvWR, verbs.RecvWR{ID: uint64(q.epoch)<<32 | isReceive | uint64(slot), NumSGE: 1})
	q.recvSGE = append(q.recvSGE, verbs.SGE{Addr: addrOf(q.recvBuf.Bytes()) + uint64(slot)*transport.MaxMessage, Length: transport.MaxMessage, LKey: q.recvKey})
}

func (q *qpair) postReceives() error {
	_, err := q.qp.PostRecv(q.recvWR, q.recvSGE)
	q.d.f.stats.calls.Add(1)
	q.recvWR, q.recvSGE = q.recvWR[:0], q.recvSGE[:0]
	return err
}

// countCalls adds the poller's calls of libibverbs to the statistics.
func (q *qpair) countCalls() {
	s := q.cq.Stats()
	calls := s.Polls + s.Spins + s.Arms + s.Waits
	q.d.f.stats.calls.Add(int64(calls - q.calls))
	q.calls = calls
}
