// Package pause has waits that a context can cancel: sleeps, backoffs, and waits for a signal.
package pause

import (
	"context"
	"sync"
	"time"
)

// For returns after d, or when ctx ends. It reports whether ctx is still alive.
func For(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Await returns nil when done is closed or signalled. If ctx ends first, it returns the context's cause.
func Await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// IsOver reports whether done is closed, without waiting.
func IsOver(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// Unlocked is like Await, but releases mu while it waits. If ctx has ended, it returns the cause even if done is
// ready, so that a loop around it terminates.
func Unlocked(ctx context.Context, mu sync.Locker, done <-chan struct{}) error {
	mu.Unlock()
	_ = Await(ctx, done)
	mu.Lock()
	return context.Cause(ctx)
}
