package cache

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/observe/trace"
)

// When Memory.Streams is used up, further streams take turns in two thirds of Memory.Dirty. A turn lasts for one
// stripe, which nobody evicts meanwhile. So stripes are sent whole, however many streams there are.
//
// Ranks that write in lockstep wait for each other, so the holders of turns may make no progress. The others then stop
// waiting, and send their stripes in parts.

const (
	// turnPatience is how long the holders of turns may make no progress while others wait.
	turnPatience = 100 * time.Millisecond
	// turnPause is how long streams skip waiting for a turn after turnPatience has run out.
	turnPause = 2 * time.Second
)

// turns hands out memory to streams in FIFO order.
type turns struct {
	moved atomic.Int64 // when a holder last wrote or got its turn, as Cache.now gives it

	mu     sync.Mutex
	all    int64
	used   int64
	queue  []*turn
	paused time.Duration // nobody waits for a turn before this time
}

type turn struct {
	bytes int64
	ready chan struct{}
}

// awaitTurn waits for a turn of n bytes, and reports whether it got one. It stops waiting if hurry returns true.
func (c *Cache) awaitTurn(ctx context.Context, n int64, hurry func() bool) bool {
	ts, x := &c.turns, &turn{n, make(chan struct{})}
	if n > ts.all {
		return false
	}
	defer trace.WaitFor(ctx, c.cfg.Targets.WriteBack()).End()
	ts.mu.Lock()
	ts.queue = append(ts.queue, x)
	for {
		c.serveTurns()
		at, now := slices.Index(ts.queue, x), c.now()
		if at < 0 {
			ts.mu.Unlock()
			return true
		}
		if c.waiters.Load() > 0 { // the holders are not idle, but waiting for the targets
			ts.moved.Store(int64(now))
		} else if now >= ts.paused && now-time.Duration(ts.moved.Load()) >= turnPatience {
			ts.paused = now + turnPause
		}
		if now < ts.paused || ctx.Err() != nil || hurry() {
			ts.queue = slices.Delete(ts.queue, at, at+1)
			c.serveTurns() // the next one may need less
			ts.mu.Unlock()
			return false
		}
		ts.mu.Unlock()
		select {
		case <-x.ready:
		case <-ctx.Done():
		case <-time.After(turnPatience):
		}
		ts.mu.Lock()
	}
}

// endTurn gives n bytes back.
func (c *Cache) endTurn(n int64) {
	c.turns.mu.Lock()
	defer c.turns.mu.Unlock()
	c.turns.used -= n
	c.serveTurns()
}

// serveTurns gives turns to the first streams that wait, as far as there is space. turns.mu is held.
func (c *Cache) serveTurns() {
	for ts := &c.turns; len(ts.queue) > 0 && ts.used+ts.queue[0].bytes <= ts.all; ts.queue = ts.queue[1:] {
		ts.used += ts.queue[0].bytes
		ts.moved.Store(int64(c.now()))
		close(ts.queue[0].ready)
	}
}
