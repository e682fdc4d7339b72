package arena

import (
	"context"
	"fmt"
	"sync/atomic"

	"rfs/internal/base/fair"
	"rfs/internal/base/invariants"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

// A Budget is a share of an arena. Its methods may be called from any goroutine.
type Budget struct {
	a      *Arena
	parent *Budget // the budget that this one is a Share of, or nil
	// rivals counts the waiters that a Release in this budget may help. A budget has one counter with its shares and
	// its spare.
	rivals *atomic.Int32

	limit, used atomic.Int64

	// guarded by a.mu
	queue *fair.Queue[*waiter] // a pointer keeps Budget comparable
	spare *Budget              // for waiters that are allowed to use it, or nil
}

// A waiter is a blocked Get. Waiters are recycled.
type waiter struct {
	place   fair.Item[*waiter]
	next    *waiter // in Arena.spareWaiters
	near    *pool
	n       int
	allowed func() bool // reports whether it may use the spare budget; may be nil
	buf     *buf
	err     error
	ready   chan struct{} // gets a token when buf or err is set
}

// Get is like Arena.Get, within the budget.
func (b *Budget) Get(ctx context.Context, n int) (transport.Buf, error) { return b.GetOr(ctx, n, nil) }

// GetOr is like Get, but if it has to wait it may also take memory from the spare budget, whenever allowed returns
// true. allowed is called with the arena's lock held. To have it called again, call SetLimit on the spare budget.
func (b *Budget) GetOr(ctx context.Context, n int, allowed func() bool) (transport.Buf, error) {
	if err := b.check(n); err != nil {
		return nil, err
	}
	near := b.a.nearPool()
	if x := b.takeUncontended(near, n); x != nil {
		return toBuf(x, nil)
	}
	key := fair.Of(ctx)
	b.a.mu.Lock()
	if x, err := b.takeInTurn(near, n); x != nil || err != nil {
		b.a.mu.Unlock()
		return toBuf(x, err)
	}
	w := b.enqueue(key, near, n)
	w.allowed = allowed
	b.a.serveWaiters() // a Release may have come before it could see w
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
	if b.check(n) != nil {
		return nil, false
	}
	near := b.a.nearPool()
	x := b.takeUncontended(near, n)
	if x == nil {
		b.a.mu.Lock()
		x, _ = b.takeInTurn(near, n)
		b.a.mu.Unlock()
	}
	if x == nil {
		return nil, false
	}
	h, _ := toBuf(x, nil)
	return h, true
}

// contended reports whether somebody waits for memory that b's buffers take. A waiter is counted before its last look
// for memory, and Release asks after it has freed the memory. So at least one of them sees the other.
func (b *Budget) contended() bool {
	return b.rivals.Load() > 0 || b.a.full.Load() && b.a.waiters.Load() > 0
}

// takeUncontended returns a buffer without the arena's lock. If it returns nil, the caller must call takeInTurn: the
// failed attempt may have charged the budget for a moment, and made another caller wait.
func (b *Budget) takeUncontended(near *pool, n int) *buf {
	_, size := classOf(n)
	if b.contended() || !b.charge(int64(size)) {
		return nil
	}
	x := near.take(b, n)
	if x == nil {
		b.refund(int64(size))
	}
	return x
}

// takeInTurn serves the waiters, and then returns a buffer if b has no waiter left. a.mu is held.
func (b *Budget) takeInTurn(near *pool, n int) (*buf, error) {
	if b.a.serveWaiters(); b.queue.Len() > 0 {
		return nil, nil
	}
	return b.a.allocate(b, near, n)
}

// Used returns the bytes in use, rounded up to size classes. Limit returns their bound.
func (b *Budget) Used() int64 { return b.used.Load() }

func (b *Budget) Limit() int64 { return b.limit.Load() }

// Spare returns a second budget, for those of b's waiters that are allowed to use it. It is called once, before b is
// used.
func (b *Budget) Spare(bytes int64) *Budget {
	b.spare = b.a.Budget(bytes)
	b.spare.rivals = b.rivals
	return b.spare
}

// Share returns a budget of at most bytes whose buffers also count against b. The shares may add up to more than b.
func (b *Budget) Share(bytes int64) *Budget {
	share := b.a.Budget(bytes)
	share.parent, share.rivals = b, b.rivals
	return share
}

// charge adds n to the bytes in use if they stay within the limits, and reports whether it has.
func (b *Budget) charge(n int64) bool {
	for {
		used := b.used.Load()
		if used+n > b.limit.Load() {
			return false
		}
		if b.used.CompareAndSwap(used, used+n) {
			break
		}
	}
	if b.parent != nil && !b.parent.charge(n) {
		b.used.Add(-n)
		return false
	}
	return true
}

// refund undoes a charge.
func (b *Budget) refund(n int64) {
	for ; b != nil; b = b.parent {
		b.used.Add(-n)
	}
}

// SetLimit changes the limit. Buffers in use stay valid even if they exceed it.
func (b *Budget) SetLimit(bytes int64) {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	b.limit.Store(bytes)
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

// check rejects a size that the budget could never satisfy.
func (b *Budget) check(n int) error {
	if _, size := classOf(n); n < 0 || n > MaxClass || int64(size) > b.Limit() {
		return fmt.Errorf("%w: %d bytes of at most %d", ErrTooBig, n, min(MaxClass, b.Limit()))
	}
	return nil
}

// enqueue adds a waiter. a.mu is held.
func (b *Budget) enqueue(key fair.Key, near *pool, n int) *waiter {
	w := b.a.spareWaiters
	if w != nil {
		b.a.spareWaiters = w.next
	} else {
		w = &waiter{ready: make(chan struct{}, 1)}
	}
	w.next, w.near, w.n = nil, near, n
	w.place = fair.Item[*waiter]{Key: key, Cost: int64(n), Value: w}
	b.queue.Push(&w.place)
	b.rivals.Add(1)
	b.a.waiters.Add(1)
	b.a.stats.Waits++
	return w
}

// remove takes w out of the queue. It reports false if w was served already.
func (b *Budget) remove(w *waiter) bool {
	b.a.mu.Lock()
	defer b.a.mu.Unlock()
	if !b.queue.Remove(&w.place) {
		return false
	}
	b.uncount()
	b.a.serveWaiters() // the waiter behind w may need less
	return true
}

// uncount notes that a waiter has left the queue.
func (b *Budget) uncount() {
	b.rivals.Add(-1)
	b.a.waiters.Add(-1)
}

// serveWaiters gives free memory to waiters. Budgets take turns, and each serves its users by fair shares. A
// user's waiters keep their order, so that small requests do not starve a large one. a.mu is held.
func (a *Arena) serveWaiters() {
	for a.waiters.Load() > 0 {
		served := false
		for range a.order {
			a.turn = (a.turn + 1) % len(a.order)
			b := a.order[a.turn]
			if b.queue.Len() == 0 {
				continue
			}
			w := b.queue.Peek().Value
			x, err := a.allocate(b, w.near, w.n)
			if x == nil && err == nil {
				if w = b.allowedOne(); w == nil {
					continue
				}
				if x, err = a.allocate(b.spare, w.near, w.n); x == nil && err == nil {
					continue
				}
			}
			b.queue.Take(&w.place)
			b.uncount()
			w.buf, w.err = x, err
			w.ready <- struct{}{}
			served = true
		}
		if !served {
			return
		}
	}
}

// allowedOne returns the first waiter that may use the spare budget now. It returns nil if the spare budget is
// exhausted. a.mu is held.
func (b *Budget) allowedOne() *waiter {
	if b.spare == nil || b.spare.Used() >= b.spare.Limit() {
		return nil
	}
	allowed := func(x *fair.Item[*waiter]) bool { return x.Value.allowed != nil && x.Value.allowed() }
	if x := b.queue.First(allowed); x != nil {
		return x.Value
	}
	return nil
}
