package resume

import (
	"context"
	"sync/atomic"
	"time"
)

// A callContext ends with the caller's context or with the session. Most calls never wait, so it merges the two only when
// somebody asks for Done. It is the one allocation that this package adds to a call.
type callContext struct {
	caller  context.Context
	session context.Context // of client.FS.Context, whose mark spares the client a context of its own
	merged  atomic.Pointer[merged]
}

type merged struct {
	context.Context
	cancel context.CancelCauseFunc
	stop   func() bool
}

// ended stands for the context of calls that have ended without waiting.
var ended = func() *merged {
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(nil)
	return &merged{ctx, cancel, func() bool { return false }}
}()

func (c *callContext) merge() *merged {
	if m := c.merged.Load(); m != nil {
		return m
	}
	m := new(merged)
	m.Context, m.cancel = context.WithCancelCause(c.caller)
	lose := func() { m.cancel(context.Cause(c.session)) }
	if m.stop = context.AfterFunc(c.session, lose); c.session.Err() != nil {
		lose()
	}
	if !c.merged.CompareAndSwap(nil, m) {
		m.end()
	}
	return c.merged.Load()
}

func (m *merged) end() {
	m.stop()
	m.cancel(nil)
}

func (c *callContext) end() {
	if !c.merged.CompareAndSwap(nil, ended) {
		c.merged.Load().end()
	}
}

func (c *callContext) Deadline() (time.Time, bool) { return c.caller.Deadline() }
func (c *callContext) Done() <-chan struct{}       { return c.merge().Done() }

func (c *callContext) Err() error {
	if c.merged.Load() == nil && c.session.Err() == nil {
		return c.caller.Err()
	}
	return c.merge().Err()
}

func (c *callContext) Value(key any) any {
	first := c.caller
	if m := c.merged.Load(); m != nil {
		first = m.Context
	}
	if v := first.Value(key); v != nil {
		return v
	}
	return c.session.Value(key)
}
