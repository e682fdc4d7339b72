package site

import (
	"context"
	"fmt"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/child"
	"rfs/internal/base/pause"
)

// A limit holds once no further second exceeds it by more than this factor.
const tolerance = 1.25

// limits measures `rfs job limit`. It skips the daemons of another release, since earlier ones have no limits.
func (b *bed) limits(ctx context.Context) error {
	if b.Column.Other {
		return nil
	}
	if err := b.limit(ctx, loadStat, "--ops", ""); err != nil {
		return err
	}
	return b.limit(ctx, loadRead, "--bandwidth", "B")
}

// limit sets a limit of a quarter of a load's rate while the load runs, and lifts it at the end.
func (b *bed) limit(ctx context.Context, l load, flag, unit string) error {
	o := order{Load: l, Clients: b.busy(), Time: b.Time / 2}
	free, err := b.load(ctx, o)
	if err != nil {
		return err
	}
	limit := int64(free.rate()/4) + 1
	o.Time = 2 * b.Time
	var set time.Duration
	out, err := b.loadBeside(ctx, o, func(began time.Time) error {
		pause.For(ctx, b.Time/2)
		if err := b.setLimit(ctx, flag, fmt.Sprint(limit, unit)); err != nil {
			return err
		}
		set = time.Since(began)
		pause.For(ctx, o.Time-set)
		return b.setLimit(ctx, flag, "0")
	})
	if err != nil {
		return err
	}
	if from, holds := out.staysBelow(tolerance*float64(limit), set); holds {
		b.Add(flag+": takes hold after, s", (from - set).Seconds())
	} else {
		b.note("%s was not seen to hold within %v.", flag, max(o.Time-set, 0).Round(tick))
	}
	b.Add(flag+": rate at the end, % of the limit", 100*out.rateIn(b.Time, o.Time)/float64(limit))
	return nil
}

func (b *bed) setLimit(ctx context.Context, flag, value string) error {
	program, err := child.Find("rfs")
	if err != nil {
		return err
	}
	args := []string{"job", "limit", stormJob.Name, flag, value, "--config", b.cluster.ConfigFile}
	if out, err := harness.Command(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("rfs job limit: %w: %s", err, out)
	}
	return nil
}

// staysBelow returns the earliest time, not before since, from which no second of the timeline exceeds a rate.
func (t *tally) staysBelow(rate float64, since time.Duration) (from time.Duration, ok bool) {
	last := time.Duration(len(t.Timeline))*tick - time.Second
	for at := last; at >= since && t.rateIn(at, at+time.Second) <= rate; at -= tick {
		from, ok = at, true
	}
	return from, ok
}
