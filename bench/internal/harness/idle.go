package harness

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// A system is idle if it takes less than idleCPU in an idleInterval.
const idleInterval, idleCPU = 250 * time.Millisecond, 25 * time.Millisecond

type metered interface{ Usage() (Usage, error) }

// A poller is a system whose daemons take CPU time even without work. On a slow machine that can exceed idleCPU.
type poller interface {
	// pollingCPU returns that time for an idleInterval.
	pollingCPU() time.Duration
}

// WaitIdle waits until a system has finished the last job's background work, and returns its usage at that point. It
// waits for at least background, so that this work has begun, and then until the system is nearly idle, for up to 30 s
// in all.
func WaitIdle(ctx context.Context, s metered, background time.Duration) (Usage, error) {
	const timeout = 30 * time.Second
	limit := idleCPU
	if p, ok := s.(poller); ok {
		limit += 2 * p.pollingCPU() // it varies with the host's load
	}
	began := time.Now()
	for {
		now, cpu, err := nextInterval(ctx, s)
		if err != nil || cpu < limit && time.Since(began) > background || time.Since(began) >= timeout {
			return now, err
		}
	}
}

// nextInterval waits for an idleInterval. It returns the usage afterwards, and the CPU time within it.
func nextInterval(ctx context.Context, s metered) (after Usage, cpu time.Duration, err error) {
	before, err := s.Usage()
	if err != nil {
		return before, 0, err
	}
	if !pause.For(ctx, idleInterval) {
		return before, 0, context.Cause(ctx)
	}
	after, err = s.Usage()
	return after, after.CPU - before.CPU, err
}
