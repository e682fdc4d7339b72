package arena

import (
	"context"
	"fmt"

	"rfs/internal/base/invariants"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

// A Budget is a share of an arena. Its methods may be called from any goroutine.
type Budget struct {
	a      *Arena
	parent *Budget // the budget that this one is a Share of, or nil

	// guarded by a.mu
	limit, used int64
	head, tail  *waiter
	spare       *Budget // for waiters that are allowed to use it, or nil
}

// A waiter is a blocked Get. Waiters are recycled.
type waiter struct {
	next     *waiter
	class, n int
	allowed  func() bool // reports whether it may use the spare budget; may be nil
	buf      *buf
	err      error
	ready    chan struct{} // gets a token when buf or err is set
}

// Get is like Arena.Get, within the budget.
func (b *Budget) Get(ctx context.Context, n int) (transport.Buf, error) { return b.GetOr(ctx, n, nil) }

// GetOr is like Get, but if it has to wait it may also take memory from the spare budget, whenever allowed returns
// true. allowed is called with the arena's lock held. To have it called again, call SetLimit on the spare budget.
func (b *Budget) GetOr(ctx context.Context, n int, allowed func() bool) (transport.Buf, error) {
	class, _ := classOf(n)
	b.a.mu.Lock()
	if err := b.check(n); err != nil {
		b.a.mu.Unlock()
		return nil, err
	}
	if b.head == nil {
		x, err := b.a.allocate(b, class, n)
		if x != nil || err != nil {
			b.a.mu.Unlock()
			return toBuf(x, err)
		}
	}
	w := b.enqueue(class, n)
	w.allowed = allowed
	if allowed != nil {
		b.a.serveWaiters()
	}
	b.a.mu.Unlock()

	defer trace.TimerOf(ctx).Enter(trace.Queue).Leave()
	select {
	case <-w.ready:
	case <-ctx.Done():
		if b.remove(w) {
			return nil, fmt.Errorf("arena: wait for %d bytes (%d of %d in use): %w", n, b.Used(), b.Limit(), context.Cause(ctx))
		}
		<-w.ready // it was served meanwhile
	}
	b.a.mu.Lock()
	x, err := w.buf, w.err
	w.buf, w.err, w.allowed = nil, nil, nil
	w.next, b.a.spareWaiters = b.a.spareWaiters, w
	b.a.mu.Unlock()
	return toBuf(x, err)
}

// TryGet is like Arena.TryGet, within the budget.
func (b *Budget) TryGet(n int) (transport.Buf, bool) {
	class, _ := classOf(n)
	b.a.mu.Lock()
	var x *buf
	if b.head == nil && b.check(n) == nil {
		x, _ = b.a.allocate(b, class, n)
	}
	b.a.mu.Unlock()
	if x == nil {
		return nil, false
	}
	h, _ := toBuf(x, nil)
	return h, true
}

// Used returns the bytes in use, rounded up to size classes. Limit returns their bound.
func (b *Budget) Used() int64 {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	return b.used
}

func (b *Budget) Limit() int64 {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	return b.limit
}

// Spare returns a second budget, for those of b's waiters that are allowed to use it. It is called once, before b is
// used.
func (b *Budget) Spare(bytes int64) *Budget {
	b.spare = b.a.Budget(bytes)
	return b.spare
}

// Share returns a budget of at most bytes whose buffers also count against b. The shares may add up to more than b.
func (b *Budget) Share(bytes int64) *Budget {
	share := b.a.Budget(bytes)
	share.parent = b
	return share
}

// fits reports whether n more bytes stay within the limits. a.mu is held.
func (b *Budget) fits(n int64) bool { return b == nil || b.used+n <= b.limit && b.parent.fits(n) }

// charge adds n to the bytes in use. a.mu is held.
func (b *Budget) charge(n int64) {
	for ; b != nil; b = b.parent {
		b.used += n
	}
}

// SetLimit changes the limit. Buffers in use stay valid even if they exceed it.
func (b *Budget) SetLimit(bytes int64) {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	b.limit = bytes
	b.a.serveWaiters()
}

// toBuf converts x to a transport.Buf. On error it returns a nil interface, not one that holds a nil pointer.
func toBuf(x *buf, err error) (transport.Buf, error) {
	if err != nil {
		return nil, err
	}
	if invariants.Enabled {
		x.checkPoison()
	}
	return x, nil
}

// check rejects a size that the budget could never satisfy. a.mu is held.
func (b *Budget) check(n int) error {
	if _, size := classOf(n); n < 0 || n > MaxClass || int64(size) > b.limit {
		return fmt.Errorf("%w: %d bytes of at most %d", ErrTooBig, n, min(MaxClass, b.limit))
	}
	return nil
}

// enqueue adds a waiter. a.mu is held.
func (b *Budget) enqueue(class, n int) *waiter {
	w := b.a.spareWaiters
	if w != nil {
		b.a.spareWaiters = w.next
	} else {
		w = &waiter{ready: make(chan struct{}, 1)}
	}
	w.next, w.class, w.n = nil, class, n
	if b.tail == nil {
		b.head = w
		b.a.waiting[b] = struct{}{}
	} else {
		b.tail.next = w
	}
	b.tail = w
	b.a.stats.Waits++
	return w
}

// remove takes w out of the queue. It reports false if w was served already.
func (b *Budget) remove(w *waiter) bool {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	var prev *waiter
	for at := b.head; at != nil; prev, at = at, at.next {
		if at == w {
			b.unlink(prev, w)
			b.a.serveWaiters() // the waiter behind w may need less
			return true
		}
	}
	return false
}

func (b *Budget) unlink(prev, w *waiter) {
	if prev == nil {
		b.head = w.next
	} else {
		prev.next = w.next
	}
	if b.tail == w {
		b.tail = prev
	}
	if b.head == nil {
		delete(b.a.waiting, b)
	}
}

// serveWaiters gives free memory to waiters. Budgets take turns, and each serves its
// waiters in order, so that small requests do not starve a large one. a.mu is held.
func (a *Arena) serveWaiters() {
	for len(a.waiting) > 0 {
		served := false
		for range a.order {
			a.turn = (a.turn + 1) % len(a.order)
			b := a.order[a.turn]
			if b.head == nil {
				continue
			}
			var prev *waiter
			w := b.head
			x, err := a.allocate(b, w.class, w.n)
			if x == nil && err == nil {
				if prev, w = b.allowedOne(); w == nil {
					continue
				}
				if x, err = a.allocate(b.spare, w.class, w.n); x == nil && err == nil {
					continue
				}
			}
			b.unlink(prev, w)
			w.buf, w.err = x, err
			w.ready <- struct{}{}
			served = true
		}
		if !served {
			return
		}
	}
}

// allowedOne returns the first waiter that may use the spare budget now, and its predecessor in the queue. It returns
// nil if the spare budget is exhausted. a.mu is held.
func (b *Budget) allowedOne() (prev, w *waiter) {
	if b.spare == nil || b.spare.used >= b.spare.limit {
		return nil, nil
	}
	for w = b.head; w != nil; prev, w = w, w.next {
		if w.allowed != nil && w.allowed() {
			return prev, w
		}
	}
	return nil, nil
}
