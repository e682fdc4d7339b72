package link

import (
	"context"
	"sync"

	"rfs/internal/base/fair"
	"rfs/transport/wire"
)

// window counts a client's use of the credits that its server granted: requests and
// payload bytes that may be under way. It also hands out the channels.
type window struct {
	mu       sync.Mutex
	grant    wire.Grant
	messages uint32 // in use
	bytes    uint64
	channels []uint16 // stack of free channels
	holders  []holder // by channel
	waiting  fair.Queue[turn]
	spare    []*waiter // free list
}

// A holder is the call that uses a channel. Its cost is 0 while the channel is free.
type holder struct {
	user uint32
	cost uint64
}

// waiter is a caller that waits for credits.
type waiter = fair.Item[turn]

type turn struct {
	channel uint16
	ready   chan struct{}
}

// acquire reserves cost bytes and a channel. Users share the credits fairly, and each one's calls wait in order. waited
// reports whether the call had to wait; ok is false when ctx or closed ended the wait.
func (w *window) acquire(
	ctx context.Context, k fair.Key, cost uint64, closed <-chan struct{},
) (channel uint16, waited, ok bool) {
	w.mu.Lock()
	if w.waiting.Len() == 0 && w.fits(cost) || w.mayOverdraw(k, cost) {
		defer w.mu.Unlock()
		return w.reserve(k, cost), false, true
	}
	x := w.enqueue(k, cost)
	w.wakeWaiters() // x may be first now, and need less
	w.mu.Unlock()
	removed := false
	select {
	case <-x.Value.ready:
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
	return x.Value.channel, true, true
}

// fits reports whether the credits allow one more request of cost bytes. A request that is larger than the whole grant
// fits when no other payload is in flight. Nor does a long request wait behind less than busyCost, because the
// server would see no demand, and never grant more.
func (w *window) fits(cost uint64) bool {
	unnoticed := w.bytes < busyCost && w.grant.Bytes >= baseCredits
	return w.messages < w.grant.Messages && (w.bytes == 0 || unnoticed || w.bytes+cost <= w.grant.Bytes)
}

// overdraft is how far quiet users may exceed the byte credits together. Each may use half of it.
const overdraft = 16 * leastCost

// mayOverdraw reports whether a short call may begin because other users hold most of the credits. Their calls may wait
// long at a crowded server, which would serve this one first. w.mu is held.
func (w *window) mayOverdraw(k fair.Key, cost uint64) bool {
	if cost > leastCost || w.messages >= w.grant.Messages || w.bytes+cost > w.grant.Bytes+overdraft {
		return false
	}
	own := cost
	for _, h := range w.holders {
		if h.user == k.User {
			own += h.cost
		}
	}
	return cost == 0 || own <= min(overdraft, w.bytes)/2
}

// reserve takes the credits and returns a free channel. w.mu is held.
func (w *window) reserve(k fair.Key, cost uint64) uint16 {
	w.messages++
	w.bytes += cost
	if n := len(w.channels); n > 0 {
		ch := w.channels[n-1]
		w.channels, w.holders[ch] = w.channels[:n-1], holder{k.User, cost}
		return ch
	}
	w.holders = append(w.holders, holder{k.User, cost})
	return uint16(len(w.holders) - 1)
}

// release gives a channel and its credits back.
func (w *window) release(channel uint16) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.messages--
	w.bytes -= w.holders[channel].cost
	w.channels, w.holders[channel] = append(w.channels, channel), holder{}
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
	for w.waiting.Len() > 0 && w.fits(uint64(w.waiting.Peek().Cost)) {
		x := w.waiting.Pop()
		x.Value.channel = w.reserve(x.Key, uint64(x.Cost))
		x.Value.ready <- struct{}{}
	}
}

// enqueue adds a waiter. w.mu is held.
func (w *window) enqueue(k fair.Key, cost uint64) (x *waiter) {
	if n := len(w.spare); n > 0 {
		x, w.spare = w.spare[n-1], w.spare[:n-1]
	} else {
		x = &waiter{Value: turn{ready: make(chan struct{}, 1)}}
	}
	x.Key, x.Cost = k, int64(cost)
	w.waiting.Push(x)
	return x
}

// remove takes x out of the queue. It reports false if x was served meanwhile.
func (w *window) remove(x *waiter) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.waiting.Remove(x) {
		<-x.Value.ready
		return false
	}
	w.wakeWaiters() // the waiter behind x may need less
	return true
}
