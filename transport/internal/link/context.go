package link

import (
	"context"
	"sync"
	"time"

	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

// handlerCtx is the context of a handler, and is reused for the next request. Its Done channel is created on first
// use, and replaced only after it was closed.
type handlerCtx struct {
	parts trace.Timer

	mu       sync.Mutex
	key      fair.Key
	delay    fair.Delay
	deadline time.Time
	timer    *time.Timer
	done     chan struct{}
	err      error
	ended    bool // the handler has returned
	after    map[*func()]struct{}
	running  sync.WaitGroup // running AfterFunc callbacks; they read err, so reuse waits for them
}

func (c *handlerCtx) begin(timeoutMS uint32, key fair.Key, name trace.Name, slow *trace.Requests) {
	c.running.Wait()
	c.parts.Begin(name, slow)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.key, c.delay, c.deadline, c.ended = key, fair.Delay{}, time.Time{}, false
	if c.err != nil {
		c.err, c.done = nil, nil
	}
	if timeoutMS == 0 {
		return
	}
	d := time.Duration(timeoutMS) * time.Millisecond
	c.deadline = time.Now().Add(d)
	if c.timer == nil {
		c.timer = time.AfterFunc(d, c.expire)
	} else {
		c.timer.Reset(d)
	}
}

// expire ends the context at its deadline. It ignores a late timer of an earlier request.
func (c *handlerCtx) expire() {
	c.mu.Lock()
	due := !c.ended && !c.deadline.IsZero() && !time.Now().Before(c.deadline)
	c.mu.Unlock()
	if due {
		c.cancel(context.DeadlineExceeded)
	}
}

func (c *handlerCtx) cancel(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended && c.err == nil {
		c.finish(err)
	}
}

// finish ends the context with err, and starts the AfterFunc callbacks. mu is held.
func (c *handlerCtx) finish(err error) {
	c.parts.End() // stop timing now: the client no longer waits, and the handler may hang
	c.err = err
	if c.done != nil {
		close(c.done)
	}
	for f := range c.after {
		c.running.Go(*f)
	}
	c.after = nil
}

// end is called when the handler has returned. Contexts derived from c end.
func (c *handlerCtx) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.timer != nil {
		c.timer.Stop()
	}
	if len(c.after) > 0 { // c.after is empty if the context has already ended
		c.finish(context.Canceled)
	}
}

func (c *handlerCtx) Deadline() (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deadline, !c.deadline.IsZero()
}

func (c *handlerCtx) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.err != nil {
			close(c.done)
		}
	}
	return c.done
}

func (c *handlerCtx) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

func (c *handlerCtx) Value(key any) any {
	if transport.IsTraceKey(key) {
		return &c.parts
	}
	if key == (fair.ContextKey{}) {
		return c
	}
	return nil
}

// FairKey implements fair.Source. It locks, because a context that is derived without cancellation may outlive the
// request.
func (c *handlerCtx) FairKey() fair.Key {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.key
}

func (c *handlerCtx) setDelay(d fair.Delay) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delay = d
}

// FairDelay serves fair.DelayOf.
func (c *handlerCtx) FairDelay() fair.Delay {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.delay
}

// AfterFunc lets package context derive contexts from c without starting a goroutine for each. See context.AfterFunc.
func (c *handlerCtx) AfterFunc(f func()) (stop func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil || c.ended {
		c.running.Go(f)
		return func() bool { return false }
	}
	if c.after == nil {
		c.after = map[*func()]struct{}{}
	}
	key := &f
	c.after[key] = struct{}{}
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, waiting := c.after[key]
		delete(c.after, key)
		return waiting
	}
}
