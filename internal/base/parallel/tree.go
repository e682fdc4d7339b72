package parallel

import (
	"context"
	"sync"
	"sync/atomic"
)

// Spare is a shared budget of goroutines for nested loops, as in a walk through a tree. When the budget is used up, a
// loop runs on its caller's goroutine.
type Spare chan struct{}

// For calls do for each i in [0, n). After the first error it starts no more calls, and returns that error.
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
