package stripeio

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/client/internal/work"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// A trimmer carries out truncations of an object.
type trimmer struct {
	*Object
	recorded func(context.Context, rfs.Tag) (bool, error)
}

// Trim carries out truncations on the targets, and syncs them. Without the sync, a power failure after the service has
// dropped its records would bring the bytes back permanently. No byte was written beyond the offset reach. recorded
// reports whether the metadata service still has the record of the truncation with the given tag.
func (o *Object) Trim(ctx context.Context, trims []attr.Trim, reach int64, recorded func(context.Context, rfs.Tag) (bool, error)) error {
	least := reach
	for _, t := range trims {
		least = min(least, t.Size)
	}
	from, _ := o.Layout.Stripe(least)
	slots := func(p *placement.Pool) []placement.Slot { return p.SlotsOf(o.Layout, from, reach) }
	flush := func(ctx context.Context, id rfs.TargetID) (wire.Status, error) {
		rep, err := o.ts.syncTarget(ctx, id)
		return rep.Status, err
	}
	for {
		m := o.ts.Map()
		before := m.Pool(o.Layout.Pool)
		if err := (trimmer{o, recorded}).trim(ctx, trims, reach); err != nil || least == reach {
			return err
		}
		if err := o.ts.eachTarget(ctx, o.Layout.Pool, slots, flush); err != nil {
			return fmt.Errorf("truncate %v: %w", o.ID, err)
		}
		if durable, err := o.ts.awaitDurable(ctx, m, before, slots); durable || err != nil {
			return err
		}
	}
}

// awaitDurable reports whether what the live targets of some slots have done and flushed since the map m is durable. It
// is not if a slot has changed, because a target may have restarted. Nor is it if a holder was down, which could later
// bring the slot back without it. awaitDurable then returns once a slot has changed.
func (ts *Targets) awaitDurable(ctx context.Context, m *placement.Map, p *placement.Pool,
	slots func(*placement.Pool) []placement.Slot) (bool, error) {
	was, sameEpoch := slots(p), func(a, b placement.Slot) bool { return a.Epoch == b.Epoch }
	for back := retryPause; ; {
		news := ts.nextMap()
		now := ts.Map().Pool(p.ID)
		if now == nil {
			return false, noPool(p.ID)
		}
		if same := slices.EqualFunc(was, slots(now), sameEpoch); !same || m.CanSyncAll(p, was) {
			return same, nil
		}
		if err := ts.awaitMap(ctx, back.Next(), news); err != nil {
			return false, err
		}
	}
}

// trim makes the targets drop the bytes beyond each truncation's size, if their tags are lower than the truncation's.
// Several clients may do that for the same truncation, and some may be late.
//
// The stripe with the new end gets zeros, and all later stripes get a TRIM. The TRIMs do not wait for the zeros,
// because they are urgent. Another client may be writing to the later stripes with a higher tag, and once a slot's
// leader has folded that write with the old bytes, no TRIM can separate them (see eraseFold). Before it folds, the
// leader drops what a TRIM has reached on any target of the stripe.
func (o trimmer) trim(ctx context.Context, trims []attr.Trim, reach int64) error {
	g, ctx := errgroup.WithContext(ctx)
	failed := func(t attr.Trim, err error) error {
		if err != nil {
			err = fmt.Errorf("truncate %v to %d: %w", o.ID, t.Size, err)
		}
		return err
	}
	for _, t := range trims {
		if err := o.ts.Clock.Observe(t.Tag.HLC); err != nil { // later writes get higher tags
			return failed(t, err)
		}
	}
	for _, t := range trims { // sweep even if the metadata leader has sent the TRIM, since it cannot erase folds
		g.Go(func() error { return failed(t, o.sweep(ctx, t, reach)) })
	}
	g.Go(func() error {
		for _, t := range trims {
			if err := o.zeroEnd(ctx, t); err != nil {
				return failed(t, err)
			}
		}
		return nil
	})
	return g.Wait()
}

// zeroEnd writes zeros from the new end of the file to the end of that stripe. The zeros take effect only once,
// because the targets remember completed writes. If they have forgotten, or a later truncation has replaced this one,
// the metadata service has dropped its record, and that stops the write.
func (o trimmer) zeroEnd(ctx context.Context, t attr.Trim) error {
	stripe, in := o.Layout.Stripe(t.Size)
	if in == 0 {
		return nil
	}
	return o.zeroRest(ctx, stripe, in, t.Tag, t.Tag)
}

// zeroRest writes zeros to the end of a stripe, unless the truncation turns out to be finished.
func (o trimmer) zeroRest(ctx context.Context, stripe uint32, from int64, tag, truncation rfs.Tag) error {
	err := o.zero(ctx, stripe, from, o.Layout.StripeSize()-from, tag, func() error {
		still, err := o.recorded(ctx, truncation)
		if err == nil && !still { // bytes with higher tags were written later
			err = errFinished
		}
		return err
	})
	if err != nil && !errors.Is(err, errFinished) {
		return err
	}
	return nil
}

var errFinished = errors.New("another client has finished the truncation")

// sweep sends a TRIM for all stripes after the new end to each target that may have bytes below the offset reach. A
// target that is down resynchronizes with its peers before it serves again.
func (o trimmer) sweep(ctx context.Context, t attr.Trim, reach int64) error {
	from, in := o.Layout.Stripe(t.Size)
	if in > 0 {
		from++
	}
	if start := int64(from) * o.Layout.StripeSize(); reach <= start || start < t.Size { // after the last stripe, from wraps
		return nil
	}
	var mu sync.Mutex
	folds := map[uint32]bool{}
	slots := func(p *placement.Pool) []placement.Slot { return p.SlotsOf(o.Layout, from, reach) }
	err := o.ts.eachTarget(ctx, o.Layout.Pool, slots, func(ctx context.Context, id rfs.TargetID) (wire.Status, error) {
		for from := from; ; {
			st, some, err := o.sendTrim(ctx, id, from, t.Tag)
			mu.Lock()
			for _, stripe := range some {
				folds[stripe] = true
			}
			mu.Unlock()
			if len(some) < wire.MaxFolds || slices.Max(some) == math.MaxUint32 {
				return st, err
			}
			from = slices.Max(some) + 1
		}
	})
	for _, stripe := range slices.Sorted(maps.Keys(folds)) {
		if err == nil {
			err = o.eraseFold(ctx, stripe, t.Tag)
		}
	}
	return err
}

// sendTrim sends TRIM to one target, which may name stripes for eraseFold.
func (o trimmer) sendTrim(ctx context.Context, id rfs.TargetID, from uint32, tag rfs.Tag) (wire.Status, []uint32, error) {
	hdr := wire.AppendTagRequest(nil, &wire.TagRequest{Tag: tag, Common: wire.Common{
		Target: id, Key: o.key(from, 0), Pool: o.Layout.Pool, Session: o.ts.Session(),
	}})
	rep, err := o.ts.call(ctx, id, wire.OpTrim, hdr, nil, nil)
	if err != nil || rep.Status != wire.StatusOK {
		return rep.Status, nil, err
	}
	o.outdate(id, wire.PageNumber(rep.Header))
	folds, err := wire.TrimFolds(rep.Header)
	return rep.Status, folds, err
}

// eraseFold zeroes a stripe that the slot's leader folded before any TRIM arrived, merging old bytes with a write that
// is newer than the truncation. That write is not lost: its client learns of the truncation before the write returns,
// and repeats it.
func (o trimmer) eraseFold(ctx context.Context, stripe uint32, truncation rfs.Tag) error {
	tag := o.ts.Tag()
	// The targets refuse this low tag. The retag then checks that the truncation is still recorded, and goes above the
	// fold.
	tag.HLC = truncation.HLC
	return o.zeroRest(ctx, stripe, 0, tag, truncation)
}

// eachTarget calls f concurrently for all live members of the given slots, and retries until each has succeeded or is
// down. It waits while too many are down, because they could not learn of the call from any peer when they come back.
//
// These calls are not fenced by slot epochs. With a stale map, the client would miss a target that has just come back,
// and that may have resynchronized with its peers before they were called. So eachTarget returns only after checking a
// map that was fetched after the last call. A target that comes back later gets the result from its peers.
func (ts *Targets) eachTarget(ctx context.Context, pool rfs.PoolID, slots func(*placement.Pool) []placement.Slot, f func(context.Context, rfs.TargetID) (wire.Status, error)) error {
	done := map[rfs.TargetID]bool{}
	back := retryPause
	for sure := false; ; {
		news := ts.nextMap()
		m := ts.Map()
		p := m.Pool(pool)
		if p == nil {
			return noPool(pool)
		}
		some := slots(p)
		called, missing, err := ts.roundOf(ctx, m, some, done, f)
		reached := m.ReachesSlots(p, some)
		if err != nil || called == 0 && sure && reached {
			return err
		}
		if missing > 0 || !reached {
			if err := work.Pause(ctx, back.Next(), news); err != nil {
				return err
			}
		}
		if sure, err = ts.tryRefresh(ctx); err != nil {
			return err
		}
	}
}

// roundOf calls each member that is up and not done yet. It returns how many it called, and how many of these failed.
func (ts *Targets) roundOf(ctx context.Context, m *placement.Map, slots []placement.Slot, done map[rfs.TargetID]bool, f func(context.Context, rfs.TargetID) (wire.Status, error)) (called, missing int, err error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	var errs []error
	mu.Lock() // keep the goroutines from changing done and missing until the loop has ended
	for t := range placement.MembersOf(slots) {
		if done[t] || !m.IsUp(t) {
			continue
		}
		called++
		missing++
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, ts.cfg.CallTimeout)
			defer cancel()
			st, err := f(ctx, t)
			if err != nil {
				ts.report(t, err)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil && st == wire.StatusOK:
				done[t] = true
				missing--
			case err == nil && st == wire.StatusSessionLost:
				errs = append(errs, rfs.ErrSessionLost)
			case err == nil && (st == wire.StatusBadRequest || st == wire.StatusUnknownOp || st == wire.StatusInvalid):
				errs = append(errs, fmt.Errorf("target %v: %v: %w", t, st, rfs.ErrInvalid))
			}
		})
	}
	mu.Unlock()
	wg.Wait()
	return called, missing, errors.Join(errs...)
}

// Truncated makes later tags exceed the clock of the cluster's truncations, or else a TRIM could drop their writes.
// Before version 9 the service may pass on a clock that is far ahead.
func (ts *Targets) Truncated(clock uint64) {
	if m := ts.Map(); ts.Clock.Observe(clock) != nil && m != nil && m.Has(withTrustedClocks) {
		ts.Clock.Follow(clock)
	}
}
