package demo

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"rfs/bench"
	"rfs/internal/base/pause"
)

// lineEvery is the time between two lines of progress.
const lineEvery = 2 * time.Second

// do runs one phase of the demo. If there is no progress bar, because there is no terminal or the phase moves no
// bytes, it prints progress lines instead.
func do(ctx context.Context, run *bench.Run, name string, files int, bytes int64, work func(context.Context, bench.Progress) error) error {
	if run.Bars && bytes > 0 {
		return run.Do(ctx, name, files, bytes, work)
	}
	return run.Do(ctx, name, files, bytes, func(ctx context.Context, p bench.Progress) error {
		var done atomic.Int64
		var printing sync.WaitGroup
		defer printing.Wait()
		running, end := context.WithCancel(ctx)
		defer end()
		printing.Go(func() {
			for began := time.Now(); pause.For(running, lineEvery); {
				state := "waiting"
				if bytes > 0 {
					state = fmt.Sprintf("%d%%", 100*done.Load()/bytes)
				}
				fmt.Fprintf(run.Out, "  %s: %s after %v\n", name, state, time.Since(began).Round(time.Second))
			}
		})
		return work(ctx, func(files int, bytes int64) {
			done.Add(bytes)
			p(files, bytes)
		})
	})
}
