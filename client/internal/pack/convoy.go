package pack

import (
	"context"
	"sync"
	"time"
)

// Many processes that each create, sync and close small files would send each file to m+1 targets, and have these
// flush for it. So their fsyncs wait for each other, and leave as a convoy: one pack, one flush of its targets, and one
// report of the names.
//
// That costs each of them a second round trip. A file that is changed after its fsync costs several more, since it
// must leave its pack. So convoys form only while at least leastCrowd fsyncs are under way, and the last leastStreak
// synced files were closed without a change.

const (
	leastCrowd  = 4
	leastStreak = 32
	// maxGather bounds the wait for the other members of a convoy. So does the time that recent fsyncs took.
	maxGather = 20 * time.Millisecond
)

// Convoys decides which fsyncs of new small files share a pack. Its methods may be called from any goroutine. The zero
// value is ready for use.
type Convoys struct {
	mu     sync.Mutex
	streak int           // synced files in a row that were closed without a change
	active int           // fsyncs under way
	crowd  int           // the most that were under way since the last convoy left
	took   time.Duration // by the slowest recent fsync, without its wait for others
	next   *convoy       // the convoy that is gathering, or nil
}

type convoy struct {
	members int
	leave   chan struct{} // closed when it admits no more members
	written chan struct{} // closed when the pack is written
	left    time.Time     // set before leave is closed
}

// Note records whether a synced file stayed unchanged until its close.
func (c *Convoys) Note(unchanged bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streak = min(c.streak+1, leastStreak); !unchanged {
		c.streak = 0
	}
}

// Begin starts the fsync of a new small file, and the caller calls end after it. If the fsync joins a convoy, Begin
// calls add to queue the file, and returns when one member has called write.
func (c *Convoys) Begin(ctx context.Context, add, write func()) (end func()) {
	began := time.Now()
	if c.enter() {
		add()
		if cv, leads, patience := c.join(); leads {
			timer := time.AfterFunc(patience, c.Hurry)
			<-cv.leave
			timer.Stop()
			began = cv.left
			write()
			close(cv.written)
		} else {
			select {
			case <-cv.written:
				began = cv.left
			case <-ctx.Done():
			}
		}
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active, c.took = c.active-1, max(time.Since(began), c.took-c.took/16)
	}
}

// enter counts an fsync, and reports whether it should wait for others.
func (c *Convoys) enter() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active++; c.streak < leastStreak {
		c.crowd = 0
	}
	c.crowd = max(c.crowd, c.active)
	return c.streak == leastStreak && c.crowd >= leastCrowd
}

// join adds a member to the next convoy. The first one leads it, and waits for the others for the returned time.
func (c *Convoys) join() (cv *convoy, leads bool, patience time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if leads = c.next == nil; leads {
		c.next = &convoy{leave: make(chan struct{}), written: make(chan struct{})}
	}
	cv = c.next
	if cv.members++; cv.members >= c.crowd {
		c.release()
	}
	return cv, leads, min(c.took, maxGather)
}

// Hurry ends the gathering of a convoy. The caller is about to write the queued files, so its members have nothing to
// wait for, and then fall in step with the fsyncs before them.
func (c *Convoys) Hurry() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.next != nil {
		c.release()
	}
}

// release lets the next convoy leave. mu is held.
func (c *Convoys) release() {
	c.next.left = time.Now()
	close(c.next.leave)
	c.next, c.crowd = nil, c.active
}
