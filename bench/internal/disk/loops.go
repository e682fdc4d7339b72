package disk

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// spread calls do for each i below n, on a fixed set of workers. It stops at the first error.
func spread(ctx context.Context, n, workers int, do func(worker, i int) error) error {
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for worker := range workers {
		group.Go(func() error {
			for i := int(next.Add(1)) - 1; i < n && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				if err := do(worker, i); err != nil {
					return err
				}
			}
			return context.Cause(ctx)
		})
	}
	return group.Wait()
}

// repeat is spread for Options.Time, or for at most n calls. It returns the number of calls, which is at least one.
func (r *run) repeat(ctx context.Context, n, workers int, do func(worker, i int) error) (float64, error) {
	var calls atomic.Int64
	end, timeUp := time.Now().Add(r.Time), errors.New("the time is up")
	err := spread(ctx, n, workers, func(worker, i int) error {
		calls.Add(1)
		if err := do(worker, i); err != nil || time.Now().Before(end) {
			return err
		}
		return timeUp
	})
	if errors.Is(err, timeUp) {
		err = nil
	}
	return float64(calls.Load()), err
}
