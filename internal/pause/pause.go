// Package pause owns the pause that a context can end: between attempts, and where work is done at intervals.
package pause

import (
	"context"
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
