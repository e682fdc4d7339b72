package leader

import (
	"context"
	"fmt"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/quarantine"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// Restore says what the quarantines can do for a stripe. With repair it also does that, and makes it durable:
//
//	ask the keepers for their copies
//	QUERY the members          they promise the highest kept tag, so that each new write goes on top
//	quarantine.Decide
//	for each missing version   the keepers send their parts; the leader rebuilds the others; COMMIT
//	SYNC
//
// The stripe's lock keeps folds away. An interrupted Restore leaves what a dead writer does, and can be repeated.
func (ld *Leader) Restore(ctx context.Context, j heal.Job, r *quarantine.Request, repair bool) (
	quarantine.Verdict, error,
) {
	if j.View.Cold() {
		return 0, fmt.Errorf("too few members of the slot are in sync: %w", rfs.ErrUnavailable)
	}
	l := &work{Leader: ld, Job: j, trimmed: r.Trimmed}
	unlock, err := l.locks.Lock(ctx, l.Stripe)
	if err != nil {
		return 0, err
	}
	defer unlock()
	copies, err := l.allCopies(ctx, r.Keepers, repair)
	if err != nil {
		return 0, err
	}
	missing, verdict := quarantine.Decide(l.View.K, l.Slot.Forfeited, l.trimmed, copies)
	if !repair || verdict != quarantine.Restorable && verdict != quarantine.Needless {
		return verdict, nil
	}
	if !l.Slot.CanWrite() || !l.Slot.Map.CanSync(l.Slot.Pool, l.Slot.Slot) {
		return 0, fmt.Errorf("too few targets of the slot are up: %w", rfs.ErrUnavailable)
	}
	for _, cs := range missing {
		if err := l.restore(ctx, cs); err != nil {
			return 0, err
		}
	}
	return verdict, l.flushAll(ctx)
}

// allCopies lists the stripe's parts in the quarantines and on the readable members.
func (l *work) allCopies(ctx context.Context, keepers []rfs.TargetID, promise bool) (all []quarantine.Copy, err error) {
	var floor rfs.Tag
	for _, id := range keepers {
		rep, err := l.askKeeper(ctx, id, quarantine.StepCopies, quarantine.Part{})
		if err != nil {
			return nil, err
		}
		for _, c := range rep.Copies {
			hasMember := slices.ContainsFunc(l.View.Members, func(m stripe.Member) bool { return m.Pos == c.Shard })
			c.Keeper, c.Unusable = id, c.Unusable || !hasMember
			if all = append(all, c); promise {
				floor = peer.MaxTag(floor, c.Tag)
			}
		}
	}
	err = l.queryAll(ctx, floor)
	for i, m := range l.View.Members {
		for _, v := range l.stored[i] {
			if m.Readable {
				all = append(all, quarantine.Copy{Part: peer.PartOf(v, m.Pos), W: v.W})
			}
		}
	}
	return all, err
}

// restore completes one version on all live members.
func (l *work) restore(ctx context.Context, copies quarantine.Copies) error {
	if err := parallel.Each(copies, len(copies), func(c quarantine.Copy) (err error) {
		if !c.Keeper.IsZero() {
			_, err = l.askKeeper(ctx, c.Keeper, quarantine.StepSend, c.Part)
		}
		return err
	}); err != nil {
		return err
	}
	if err := l.queryAll(ctx, rfs.Tag{}); err != nil {
		return err
	}
	// The plan is that for a complete version with nothing above it.
	id, view := stripe.ID{Tag: copies[0].Tag, Kind: copies[0].Kind()}, l.View
	view.Sync = true
	held := make([][]stripe.Version, len(l.stored))
	for i, vs := range l.stored {
		for _, v := range vs {
			if v.ID == id {
				v.State = wire.Complete
			}
			if v.ID == id || id.Kind == wire.Full && v.Less(id) {
				held[i] = append(held[i], v)
			}
		}
	}
	plan := stripe.Decide(&view, id.Tag, l.trimmed, held)
	if plan.Result.Newest != id.Tag || !plan.Result.Settled {
		return fmt.Errorf("the stripe has changed while version %v was restored: %w", id.Tag, rfs.ErrUnavailable)
	}
	for _, a := range plan.Repairs {
		if err := l.Repair(ctx, a, l.stored); err != nil {
			return err
		}
	}
	return l.eachMember(func(i int) error { _, err := l.sendCommitOrAbort(ctx, i, wire.OpCommit, id); return err })
}

func (l *work) askKeeper(ctx context.Context, id rfs.TargetID, step uint8, p quarantine.Part) (
	quarantine.Reply, error,
) {
	x := quarantine.StripeOf(new(l.Common(0)))
	return x.Call(ctx, peer.AskBy(l.host, l.Slot.Map), id, l.Slot.Epoch, step, quarantine.Request{Part: p})
}

// queryAll sets l.stored, and raises l.trimmed.
func (l *work) queryAll(ctx context.Context, floor rfs.Tag) error {
	l.stored = make([][]stripe.Version, len(l.Targets))
	replies := make([]wire.QueryReply, len(l.Targets))
	err := l.eachMember(func(i int) (err error) {
		replies[i], l.stored[i], err = l.Query(ctx, i, floor)
		return err
	})
	for _, rep := range replies {
		l.trimmed = peer.MaxTag(l.trimmed, peer.MaxTag(rep.Trimmed, rep.Copied))
	}
	return err
}
