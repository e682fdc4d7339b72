package resume

import (
	"context"
	"sync/atomic"
	"time"
)

// A callContext ends with the caller's context or with the session. Most calls never wait, so it joins the two only when
// somebody asks for Done. It is the one allocation that this package adds to a call.
type callContext struct {
	caller  context.Context
	session context.Context // of client.FS.Context, whose mark spares the client a context of its own
	joined  atomic.Pointer[joined]
}

type joined struct {
	context.Context
	cancel context.CancelCauseFunc
	stop   func() bool
}

// ended stands for the context of calls that have ended without waiting.
var ended = func() *joined {
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(nil)
	return &joined{ctx, cancel, func() bool { return false }}
}()

func (c *callContext) join() *joined {
	if j := c.joined.Load(); j != nil {
		return j
	}
	j := new(joined)
	j.Context, j.cancel = context.WithCancelCause(c.caller)
	lose := func() { j.cancel(context.Cause(c.session)) }
	if j.stop = context.AfterFunc(c.session, lose); c.session.Err() != nil {
		lose()
	}
	if !c.joined.CompareAndSwap(nil, j) {
		j.end()
	}
	return c.joined.Load()
}

func (j *joined) end() {
	j.stop()
	j.cancel(nil)
}

func (c *callContext) end() {
	if !c.joined.CompareAndSwap(nil, ended) {
		c.joined.Load().end()
	}
}

func (c *callContext) Deadline() (time.Time, bool) { return c.caller.Deadline() }
func (c *callContext) Done() <-chan struct{}       { return c.join().Done() }

func (c *callContext) Err() error {
	if c.joined.Load() == nil && c.session.Err() == nil {
		return c.caller.Err()
	}
	return c.join().Err()
}

func (c *callContext) Value(key any) any {
	first := c.caller
	if j := c.joined.Load(); j != nil {
		first = j.Context
	}
	if v := first.Value(key); v != nil {
		return v
	}
	return c.session.Value(key)
}
