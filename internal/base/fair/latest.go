package fair

import (
	"context"
	"sync/atomic"
)

// Latest remembers who has last used something, such as a file whose bytes are written in the background. Its methods
// may be called from any goroutine.
type Latest struct{ key atomic.Uint64 }

// Set records a key. It writes no memory if the key is the same as before.
func (l *Latest) Set(k Key) {
	if n := uint64(k.User)<<32 | uint64(k.Job); l.key.Load() != n {
		l.key.Store(n)
	}
}

// FairKey implements Source.
func (l *Latest) FairKey() Key {
	n := l.key.Load()
	return Key{User: uint32(n >> 32), Job: uint32(n)}
}

// A Context is like the result of With, but its key can change, and its owner can embed it to save an allocation.
type Context struct {
	context.Context
	Latest
}

// Value implements context.Context.
func (c *Context) Value(key any) any {
	if key == (ContextKey{}) {
		return &c.Latest
	}
	return c.Context.Value(key)
}
