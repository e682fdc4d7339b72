package parallel

import (
	"context"
	"sync"
	"sync/atomic"
)

// Spare bounds the goroutines of loops within loops, such as those of a walk through a tree. A loop for which none is spare runs on its caller's.
type Spare chan struct{}

// For calls do for the numbers below n. It begins no call after the first error, and returns that.
func (s Spare) For(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	var work func()
	work = func() {
		for i := next.Add(1); i <= int64(n) && ctx.Err() == nil; i = next.Add(1) {
			if i < int64(n) && s.take() {
				wg.Go(func() { work(); <-s })
			}
			if err := do(ctx, int(i-1)); err != nil {
				fail(err)
			}
		}
	}
	work()
	wg.Wait()
	return context.Cause(ctx)
}

func (s Spare) take() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}
