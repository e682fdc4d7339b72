package stripeio

import (
	"context"

	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

// The users of one client share its send window and its memory for reads by fair queues. That is not enough for a quiet
// user: if the targets are busy, the stripes of other users occupy the window for seconds. So the short writes of a
// quiet user bypass the window, and use memory that is reserved for them.

const (
	// shortWrite is the size in bytes of the largest stripe that may bypass the window.
	shortWrite = 128 << 10
	// maxPassing bounds the stripes that bypass the window at a time, and quietStripes those of one user.
	maxPassing, quietStripes = 8, 4
)

// keyOf returns for whom the calls of a context are made.
func (ts *Targets) keyOf(ctx context.Context) fair.Key { return ts.cfg.KeyOf(ctx) }

// withKey completes the key of a context with the session's user and job. That allocates, but the contexts of mounts,
// of write-back and of read-ahead are complete already.
func (ts *Targets) withKey(ctx context.Context) context.Context {
	if k := ts.keyOf(ctx); k != fair.Of(ctx) {
		return fair.With(ctx, k)
	}
	return ctx
}

// WrittenBy says for whom the object's buffered bytes are written from now on.
func (o *Object) WrittenBy(k fair.Key) {
	if was := o.Writer(); was != k && was != (fair.Key{}) {
		o.mixed.Store(true)
	}
	o.writer.Set(k)
}

// SoleWriter is Writer, or the zero key if the object has had several.
func (o *Object) SoleWriter() fair.Key {
	if k := o.Writer(); !o.mixed.Load() {
		return k
	}
	return fair.Key{}
}

// Writer returns the last argument of WrittenBy.
func (o *Object) Writer() fair.Key { return o.writer.FairKey() }

// isQuiet reports whether a user has few stripes, and other users have most. mu is held.
func (s *window) isQuiet(user uint32) bool {
	return s.byUser[user] < quietStripes && 2*s.byUser[user] < s.stripes
}

// arrive counts a stripe that is about to be sent, and reports whether it bypasses the window, and how many stripes
// there are. The caller must call depart when the stripe is done.
func (s *window) arrive(user uint32, short bool) (passes bool, stripes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if passes = short && s.passing < maxPassing && s.isQuiet(user); passes {
		s.passing++
	}
	s.stripes++
	s.byUser[user]++
	return passes, s.stripes
}

func (s *window) depart(user uint32, passed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stripes--; passed {
		s.passing--
	}
	if s.byUser[user]--; s.byUser[user] == 0 {
		delete(s.byUser, user)
	}
}

// IsQuiet reports whether a write of n bytes is short, and would wait mostly for the stripes of other users.
func (ts *Targets) IsQuiet(ctx context.Context, n int) bool {
	user := ts.keyOf(ctx).User
	ts.window.mu.Lock()
	defer ts.window.mu.Unlock()
	return n <= shortWrite && ts.window.isQuiet(user)
}

// memory returns a buffer for parity or copied segments.
func (w *version) memory(ctx context.Context, n int) (transport.Buf, error) {
	if w.passes {
		return w.ts.cfg.Memory.Passing.Get(ctx, n)
	}
	return w.ts.cfg.Memory.Send.Get(ctx, n)
}

// beginRead waits until it is a user's turn to take memory for a read. If it succeeds, the caller must call
// ts.reads.Leave.
func (ts *Targets) beginRead(ctx context.Context, k fair.Key, bytes int64) error {
	if ts.reads.TryEnter(k, bytes) {
		return nil
	}
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	if ts.reads.Enter(ctx, k, bytes) != nil {
		return context.Cause(ctx)
	}
	return nil
}
