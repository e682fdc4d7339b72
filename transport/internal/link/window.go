package link

import (
	"context"
	"slices"
	"sync"

	"rfs/transport/wire"
)

// window counts a client's use of the credits that its server granted: requests and
// payload bytes that may be under way. It also hands out the channels.
type window struct {
	mu       sync.Mutex
	grant    wire.Grant
	messages uint32 // in use
	bytes    uint64
	channels []uint16  // stack of free channels
	next     uint16    // first channel that was never used
	waiting  []*waiter // served in this order
	spare    []*waiter // free list
}

// waiter is a caller that waits for credits.
type waiter struct {
	bytes   uint64
	channel uint16
	ready   chan struct{}
}

// acquire reserves cost bytes and a channel, first come first served. waited reports
// whether it had to wait; ok is false when ctx or closed ended the wait.
func (w *window) acquire(ctx context.Context, cost uint64, closed <-chan struct{}) (channel uint16, waited, ok bool) {
	w.mu.Lock()
	if len(w.waiting) == 0 && w.fits(cost) {
		defer w.mu.Unlock()
		return w.reserve(cost), false, true
	}
	x := w.enqueue(cost)
	w.mu.Unlock()
	removed := false
	select {
	case <-x.ready:
	case <-ctx.Done():
		removed = w.remove(x)
	case <-closed:
		removed = w.remove(x)
	}
	if removed {
		return 0, true, false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.spare = append(w.spare, x)
	return x.channel, true, true
}

// fits reports whether the credits allow one more request of cost bytes. A request that is larger than the whole grant
// fits when no other payload is in flight.
func (w *window) fits(cost uint64) bool {
	return w.messages < w.grant.Messages && (w.bytes == 0 || w.bytes+cost <= w.grant.Bytes)
}

// reserve takes the credits and returns a free channel. w.mu is held.
func (w *window) reserve(cost uint64) uint16 {
	w.messages++
	w.bytes += cost
	if n := len(w.channels); n > 0 {
		ch := w.channels[n-1]
		w.channels = w.channels[:n-1]
		return ch
	}
	w.next++
	return w.next - 1
}

// release gives a channel and its credits back.
func (w *window) release(channel uint16, cost uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.messages--
	w.bytes -= cost
	w.channels = append(w.channels, channel)
	w.wakeWaiters()
}

// update replaces the grant with g, unless a newer grant from the same server session has already arrived.
func (w *window) update(g wire.Grant) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if g.Cookie == w.grant.Cookie && int32(g.Serial-w.grant.Serial) <= 0 {
		return
	}
	g.Messages = min(g.Messages, maxMessages)
	w.grant = g
	w.wakeWaiters()
}

// wakeWaiters serves waiters in order, as far as the credits allow. w.mu is held.
func (w *window) wakeWaiters() {
	served := 0
	for ; served < len(w.waiting) && w.fits(w.waiting[served].bytes); served++ {
		x := w.waiting[served]
		x.channel = w.reserve(x.bytes)
		x.ready <- struct{}{}
	}
	w.waiting = slices.Delete(w.waiting, 0, served)
}

// enqueue adds a waiter. w.mu is held.
func (w *window) enqueue(cost uint64) (x *waiter) {
	if n := len(w.spare); n > 0 {
		x, w.spare = w.spare[n-1], w.spare[:n-1]
	} else {
		x = &waiter{ready: make(chan struct{}, 1)}
	}
	x.bytes = cost
	w.waiting = append(w.waiting, x)
	return x
}

// remove takes x out of the queue. It reports false if x was served meanwhile.
func (w *window) remove(x *waiter) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.Index(w.waiting, x)
	if i < 0 {
		<-x.ready
		return false
	}
	w.waiting = slices.Delete(w.waiting, i, i+1)
	w.wakeWaiters() // the waiter behind x may need less
	return true
}
