package keeper

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// A chore is a background task that runs in passes. Each pass does a bounded amount of work, and returns how long to
// rest before the next.
type chore struct {
	pass func() rest
	work chan struct{} // signalled if there may be work that the last pass did not see
}

// A rest is the pause between two passes.
type rest struct {
	least time.Duration
	idle  time.Duration // a further pause after least, which new work cuts short
}

const (
	// shortRest is the pause of a chore that has more to do.
	shortRest = 5 * time.Millisecond
	// linger is how long a chore waits for more work, so that all of it shares a command and its sync.
	linger = 200 * time.Millisecond
	// retryAfter is how long a chore rests when it had nothing to do, or could not do it.
	retryAfter = 2 * time.Second
)

// idle is the rest after a pass that left nothing that can be done at present.
var idle = rest{linger, retryAfter}

// goOnIf returns the rest after a pass that may have left more to do.
func goOnIf(more bool) rest {
	if more {
		return rest{least: shortRest}
	}
	return idle
}

// halfTime returns a pause that is as long as the step before it, so that other commands have at least half of the
// time.
func halfTime(began time.Time) time.Duration { return max(time.Since(began), shortRest) }

// after lengthens a rest so that it is at least as long as the pass that began at the given time.
func (r rest) after(began time.Time) rest { return rest{max(r.least, halfTime(began)), r.idle} }

func (c chore) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-c.work: // the pass will see it
		default:
		}
		r := c.pass()
		if r.least > 0 {
			pause.For(ctx, r.least)
		}
		if r.idle > 0 {
			pause.Until(ctx, r.idle, c.work)
		}
	}
}
