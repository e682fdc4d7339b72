package verbs

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"
)

// CQ is a completion queue with a channel of its own. One goroutine, its poller,
// calls Poll and Next; Close may come from another.
type CQ struct {
	c         *Context
	reserved  int // entries that queue pairs may fill; guarded by c.mu
	qps, srqs int // guarded by c.mu

	mu     sync.Mutex // guards the provider's queue against Close
	cq     CQProvider
	closed bool

	// These fields belong to the poller.
	ready  func() bool // armAndPoll, for Wait
	wc     []WC
	n      int
	err    error
	gap    time.Duration // mean time between two calls of Next
	last   time.Time
	stats  CQStats
	oneCPU bool // GOMAXPROCS is 1; cached because asking takes the scheduler's lock
}

// CQStats counts the work of a queue's poller.
type CQStats struct {
	Polls, Spins, Arms, Waits, Completions uint64
}

// Spinning pays off if the next completion arrives sooner than a goroutine could go to sleep and wake up again.
const (
	minSpin = 20 * time.Microsecond
	maxSpin = 50 * time.Microsecond
)

// CreateCQ makes a completion queue of at least depth entries.
func (c *Context) CreateCQ(depth int) (*CQ, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return nil, ErrClosed
	case depth < 1 || depth > c.attr.MaxCQE:
		return nil, fmt.Errorf("verbs: a completion queue of %d entries: %s has 1 to %d", depth, c.name, c.attr.MaxCQE)
	}
	p, err := c.dev.CreateCQ(depth)
	if err != nil {
		return nil, fmt.Errorf("verbs: create a completion queue of %d entries on %s: %w", depth, c.name, err)
	}
	cq := &CQ{c: c, cq: p, gap: time.Hour, oneCPU: runtime.GOMAXPROCS(0) == 1}
	cq.ready = cq.armAndPoll
	c.cqs[p] = cq
	return cq, nil
}

// Depth returns how many entries the queue has.
func (q *CQ) Depth() int { return q.cq.Depth() }

// holds returns an error unless the queue has room for the completions of n more requests. c.mu is held.
func (q *CQ) holds(n int) error {
	if q.reserved+n > q.Depth() {
		return fmt.Errorf("verbs: a completion queue of %d entries, %d of them taken, cannot hold %d more: "+
			"it must be as deep as all work requests of its queue pairs, signalled or not", q.Depth(), q.reserved, n)
	}
	return nil
}

// Stats returns the counters; only the poller may call it.
func (q *CQ) Stats() CQStats { return q.stats }

// Poll takes up to len(wc) completions, without waiting. In a completion with an error only
// ID, Status, VendorErr and QPNum are defined, so Poll clears the other fields.
func (q *CQ) Poll(wc []WC) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return 0, ErrClosed
	}
	return q.poll(wc)
}

func (q *CQ) poll(wc []WC) (int, error) {
	q.stats.Polls++
	n, err := q.cq.Poll(wc)
	return n, q.checkCompletions(wc[:n], err)
}

// checkCompletions counts completions, and clears the undefined fields of those with an error.
func (q *CQ) checkCompletions(wc []WC, err error) error {
	if err != nil {
		return fmt.Errorf("verbs: poll a completion queue of %s: %w", q.c.name, err)
	}
	q.stats.Completions += uint64(len(wc))
	for i := range wc {
		if w := &wc[i]; w.Status != 0 {
			*w = WC{ID: w.ID, Status: w.Status, VendorErr: w.VendorErr, QPNum: w.QPNum, Opcode: OpcodeNone}
		}
	}
	return nil
}

// Next waits for at least one completion, and returns up to len(wc). It polls first, and spins if recent completions
// arrived in quick succession. Then it arms the queue and polls again, because a completion that arrived before the
// arming raises no event. Finally it sleeps in the netpoller.
func (q *CQ) Next(ctx context.Context, wc []WC) (int, error) {
	q.wc, q.n, q.err = wc, 0, nil
	for !q.pollOrSpin() {
		if err := q.cq.Wait(ctx, q.ready); err != nil {
			return 0, err
		}
		if q.n > 0 || q.err != nil {
			break
		}
		q.stats.Waits++
	}
	q.updateGap()
	return q.n, q.err
}

// pollOrSpin polls without arming the queue, and reports whether it has set q.n or q.err.
func (q *CQ) pollOrSpin() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		q.err = ErrClosed
		return true
	}
	q.n, q.err = q.poll(q.wc)
	if q.n == 0 && q.err == nil && q.gap <= maxSpin {
		q.stats.Spins++
		n, err := q.cq.Spin(q.wc, min(max(2*q.gap, minSpin), maxSpin))
		q.n, q.err = n, q.checkCompletions(q.wc[:n], err)
	}
	return q.n > 0 || q.err != nil
}

// armAndPoll arms the queue, polls, and reports whether n or err is set. It needs no lock, because it runs inside
// Wait, and Close waits for that to return.
func (q *CQ) armAndPoll() bool {
	q.stats.Arms++
	if err := q.cq.Arm(false); err != nil {
		q.err = fmt.Errorf("verbs: arm a completion queue of %s: %w", q.c.name, err)
		return true
	}
	q.n, q.err = q.poll(q.wc)
	return q.n > 0 || q.err != nil
}

// updateGap updates the mean gap. With one processor the gap stays long, because spinning
// would keep the peer or the device from running.
func (q *CQ) updateGap() {
	if q.oneCPU {
		return
	}
	now := time.Now()
	d := min(now.Sub(q.last), time.Millisecond)
	q.gap += (d - q.gap) / 8
	q.last = now
}

// Close destroys the queue. A waiting poller gets ErrClosed. Close fails with
// ErrBusy while queue pairs use it.
func (q *CQ) Close() error {
	q.c.mu.Lock()
	defer q.c.mu.Unlock()
	if q.closed {
		return nil
	}
	if err := busy("completion queue of "+q.c.name, q.qps, "queue pairs", q.srqs, "shared receive queues"); err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.cq.Destroy(); err != nil {
		return fmt.Errorf("verbs: destroy a completion queue of %s: %w", q.c.name, err)
	}
	q.closed = true
	delete(q.c.cqs, q.cq)
	return nil
}
