// Package work owns the lifetime of a client's work: its background goroutines, and the contexts of its calls.
//
//	Group.Ctx          ends with Close, or with the session
//	  Group.Go         background work
//	  Group.Start      a part of a call, on a reused goroutine
//	  Group.Call       one call of a program; it also ends with the caller's context, and after the soft timeout
package work

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
)

// A Group is the work of one client. Its methods may be called from any goroutine.
type Group struct {
	sync.WaitGroup // all background work

	Ctx        context.Context
	Stop       context.CancelCauseFunc // ends Ctx
	bound      context.Context         // Ctx with boundKey
	soft       time.Duration
	goroutines goroutineCache
}

// New returns a group whose calls time out after soft, or never if soft is 0.
func New(soft time.Duration) *Group {
	g := &Group{soft: soft}
	g.Ctx, g.Stop = context.WithCancelCause(context.Background())
	g.bound = context.WithValue(g.Ctx, boundKey{}, g)
	context.AfterFunc(g.Ctx, g.goroutines.stop)
	return g
}

// boundKey marks a context that already ends with a group and with its soft timeout. Its value is that group.
type boundKey struct{}

// Context returns a context that ends with the group. Call returns such contexts as they are.
func (g *Group) Context() context.Context {
	if g.soft > 0 { // each call gets a timeout of its own
		return g.Ctx
	}
	return g.bound
}

// Bind is like Context, but the result also ends with ctx, or when it is cancelled.
func (g *Group) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	if g.soft > 0 { // each call gets a timeout of its own
		return ctx, func() {}
	}
	ctx, done := g.Call(ctx)
	return context.WithValue(ctx, boundKey{}, g), done
}

// Call returns a context for work that a caller waits for: it ends with
// ctx, with the group, and after the soft timeout. Nested calls get the same context, so that they share one timeout.
func (g *Group) Call(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Value(boundKey{}) == g {
		return ctx, func() {}
	}
	call := &pause.Either{First: ctx, Second: g.Ctx}
	if g.soft > 0 {
		call.Second, call.Until, call.Late = g.bound, time.Now().Add(g.soft), errSoft
	}
	return call, call.End
}

var errSoft = fmt.Errorf("no answer within the soft timeout: %w", rfs.ErrUnavailable)

// Acquire is like s.Acquire, but returns the cause of ctx. It calls ctx.Done only if it has to wait, because that call
// starts a timer and a goroutine in the context of a mount.
func Acquire(ctx context.Context, s *semaphore.Weighted, n int64) error {
	if ctx.Err() == nil && s.TryAcquire(n) {
		return nil
	}
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	if s.Acquire(ctx, n) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// Pause sleeps for d, or until news fires or ctx ends. In the last case it returns the cause of ctx. news may be nil.
func Pause(ctx context.Context, d time.Duration, news <-chan struct{}) error {
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	if pause.Until(ctx, d, news) {
		return nil
	}
	return context.Cause(ctx)
}
