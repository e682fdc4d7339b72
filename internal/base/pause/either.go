package pause

import (
	"context"
	"sync/atomic"
	"time"
)

// Either is a context that ends when First or Second ends, when the time Until has come, or when End is called. It
// has the values of both contexts. Most calls never wait, so it merges the contexts only when Done is called.
type Either struct {
	First, Second context.Context
	Until         time.Time // zero: no limit
	Late          error     // the context's cause once Until has passed

	merged atomic.Pointer[merged]
}

type merged struct {
	context.Context
	cancel context.CancelCauseFunc
	stop   func() bool
	timer  *time.Timer // nil without Until
}

// ended is the cancelled context that all Eithers share if End is called before they have merged.
var ended = func() *merged {
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(nil)
	return &merged{Context: ctx, cancel: cancel, stop: func() bool { return false }}
}()

func (c *Either) merge() *merged {
	if m := c.merged.Load(); m != nil {
		return m
	}
	m := new(merged)
	m.Context, m.cancel = context.WithCancelCause(c.First)
	lose := func() { m.cancel(context.Cause(c.Second)) }
	if m.stop = context.AfterFunc(c.Second, lose); c.Second.Err() != nil {
		lose()
	}
	if c.isLate() {
		m.cancel(c.Late)
	} else if !c.Until.IsZero() {
		m.timer = time.AfterFunc(time.Until(c.Until), func() { m.cancel(c.Late) })
	}
	if !c.merged.CompareAndSwap(nil, m) {
		m.end()
	}
	return c.merged.Load()
}

func (c *Either) isLate() bool { return !c.Until.IsZero() && time.Until(c.Until) <= 0 }

func (m *merged) end() {
	if m.stop(); m.timer != nil {
		m.timer.Stop()
	}
	m.cancel(nil)
}

// End cancels the context. Call it when the operation returns.
func (c *Either) End() {
	if !c.merged.CompareAndSwap(nil, ended) {
		c.merged.Load().end()
	}
}

func (c *Either) Deadline() (time.Time, bool) { return c.First.Deadline() }
func (c *Either) Done() <-chan struct{}       { return c.merge().Done() }

func (c *Either) Err() error {
	if c.merged.Load() == nil && c.Second.Err() == nil && !c.isLate() {
		return c.First.Err()
	}
	return c.merge().Err()
}

func (c *Either) Value(key any) any {
	if m := c.merged.Load(); m != nil { // for context.Cause
		if v := m.Value(key); v != nil {
			return v
		}
	}
	if v := c.First.Value(key); v != nil {
		return v
	}
	return c.Second.Value(key)
}
