package rdma

import (
	"time"

	"rfs/transport"
)

const (
	ownRing   = transport.MaxMessage
	loanRing  = 128 << 10
	loanAfter = 32 << 10 // bytes through the own ring
	loanTime  = time.Second
)

// An outbox holds the messages that a queue pair is sending. Its own ring is just enough for the longest message, so
// that sending never depends on free memory. A busy queue pair borrows a larger ring, for loanTime at a time. The
// queue pair's mu guards it.
type outbox struct {
	own, loan ring
	passed    int         // bytes through own since the last loan
	timer     *time.Timer // runs during loanTime, also if there was no memory; else nil
}

// A ring is memory that is filled and freed in order. Its positions grow until it is empty. They say how far it is
// filled, how far it is free again, and how far it was filled at the last signalled request.
type ring struct {
	buffer
	filledTo, freedTo, signaledTo uint64
}

// ringFor returns the ring for a message of n bytes, or nil if the message must wait. q.mu is held.
func (q *qpair) ringFor(n int) *ring {
	o := &q.out
	if o.timer == nil && (o.passed >= loanAfter || !o.own.fits(n)) {
		if o.loan.mem == nil {
			o.loan.buffer, _ = q.d.messageBuffer(loanRing) // the own ring is only slower
		}
		o.passed, o.timer = 0, time.AfterFunc(loanTime, q.endLoan)
	}
	switch {
	case o.timer != nil && o.loan.mem != nil && o.loan.fits(n):
		return &o.loan
	case o.own.fits(n):
		o.passed += n
		return &o.own
	}
	return nil
}

// endLoan makes new messages use the own ring, so that the other one runs empty.
func (q *qpair) endLoan() {
	q.mu.Lock()
	q.out.timer = nil
	q.out.repay()
	q.unlockAndPost(q.err == nil)
}

// repay releases the borrowed ring if its time is over and it is empty.
func (o *outbox) repay() {
	if o.timer == nil && o.loan.filledTo == 0 {
		o.loan.release()
	}
}

// wantsSignal reports whether the next request must ask for a completion. That is so if the outbox needs memory back,
// and no pending request will report that it is free. waiting says that there is work in the queue.
func (o *outbox) wantsSignal(waiting bool) bool {
	return o.timer == nil && o.loan.unsignaled() > 0 || waiting && o.loan.mem == nil && o.own.unsignaled() > 0
}

// signaled notes that a completion will free all messages so far.
func (o *outbox) signaled() { o.own.signaledTo, o.loan.signaledTo = o.own.filledTo, o.loan.filledTo }

func (o *outbox) release() {
	if o.timer != nil {
		o.timer.Stop()
	}
	o.own.release()
	o.loan.release()
}

// next returns the positions of the next n contiguous bytes.
func (r *ring) next(n int) (from, to uint64) {
	from, size := r.filledTo, uint64(len(r.mem))
	if left := size - from%size; left < uint64(n) {
		from += left
	}
	return from, from + uint64(n+63)&^63
}

func (r *ring) fits(n int) bool {
	_, to := r.next(n)
	return to-r.freedTo <= uint64(len(r.mem))
}

// put copies a message that fits into the ring, and returns the copy.
func (r *ring) put(pieces [3][]byte) []byte {
	from, to := r.next(lengthOf(pieces))
	r.filledTo = to
	b := r.mem[from%uint64(len(r.mem)):][:0]
	for _, p := range pieces {
		b = append(b, p...)
	}
	return b
}

func (r *ring) unsignaled() int { return int(r.filledTo - r.signaledTo) }

// free frees the ring up to a position. An empty ring starts over, so that a message of its whole size fits.
func (r *ring) free(to uint64) {
	if r.freedTo = to; to == r.filledTo {
		r.filledTo, r.freedTo, r.signaledTo = 0, 0, 0
	}
}

func lengthOf(pieces [3][]byte) int { return len(pieces[0]) + len(pieces[1]) + len(pieces[2]) }
