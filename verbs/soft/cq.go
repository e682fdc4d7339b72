package soft

import (
	"context"
	"sync"
	"syscall"
	"time"

	"rfs/internal/base/pause"
	"rfs/verbs"
)

// CQ is a completion queue with a channel of its own. It implements verbs.CQProvider.
type CQ struct {
	depth    int
	overflow func(*CQ)
	event    chan struct{} // holds one event: further ones are merged with it
	closed   chan struct{}

	mu      sync.Mutex // guards the fields below
	entries []verbs.WC
	polled  int // entries before this index have left the queue
	armed   bool
	over    bool
}

// NewCQ returns a queue of exactly depth entries, so that tests notice one too many. overflow is called for the first
// completion that does not fit.
func NewCQ(depth int, overflow func(*CQ)) *CQ {
	return &CQ{depth: depth, overflow: overflow, event: make(chan struct{}, 1), closed: make(chan struct{})}
}

// Depth implements verbs.CQProvider.
func (q *CQ) Depth() int { return q.depth }

// Poll implements verbs.CQProvider.
func (q *CQ) Poll(wc []verbs.WC) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.over {
		return 0, syscall.EOVERFLOW
	}
	n := copy(wc, q.entries[q.polled:])
	if q.polled += n; 2*q.polled >= len(q.entries) {
		q.entries, q.polled = q.entries[:copy(q.entries, q.entries[q.polled:])], 0
	}
	return n, nil
}

// Spin polls only once, because spinning would starve the goroutine that produces the completions.
func (q *CQ) Spin(wc []verbs.WC, _ time.Duration) (int, error) { return q.Poll(wc) }

// Arm implements verbs.CQProvider.
func (q *CQ) Arm(bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.armed = true
	return nil
}

// Wait implements verbs.CQProvider.
func (q *CQ) Wait(ctx context.Context, ready func() bool) error {
	if ready() {
		return nil
	}
	select {
	case <-q.event:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-q.closed:
		return verbs.ErrClosed
	}
}

// Destroy implements verbs.CQProvider.
func (q *CQ) Destroy() error {
	close(q.closed)
	return nil
}

// Add adds a completion, with an event if the queue is armed.
func (q *CQ) Add(wc verbs.WC) {
	if !q.add(wc) {
		q.overflow(q)
	}
}

// add queues a completion. It returns false only for the first one that does not fit.
func (q *CQ) add(wc verbs.WC) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries)-q.polled == q.depth {
		first := !q.over
		q.over = true
		return !first
	}
	q.entries = append(q.entries, wc)
	if q.armed {
		q.armed = false
		pause.Signal(q.event)
	}
	return true
}
