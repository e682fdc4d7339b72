package leader

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A target may have millions of stripes whose overlays stay, and keeps nothing in memory for them. The janitor judges
// a stripe after each write, and puts it into a bounded queue if it is to be folded. What the queue has missed is found
// by a sweep, which lists one slot in the target's index:
//
//	the queue was full                    that stripe's slot is swept
//	the target becomes nearly full        all of its slots are, because more folds pay now
//	a restart, or the leader has changed  each slot is swept once a day, in an hour that its number gives
//
// A fold is one task of the target's throttle. It waits for its turn before it takes the stripe's lock or any memory,
// so no reader or writer waits behind the throttle.
const (
	maxQueued    = 1 << 14
	sweepShards  = 1 << 10 // how many shards a sweep lists in one task
	foldParallel = 2       // how many queued stripes a target folds at a time
	retryTicks   = 5       // the pause after a fold has failed

	// A target becomes nearly full when less than tightBelow of it is free, and stays so up to roomyAbove.
	tightBelow, roomyAbove = 0.05, 0.07
)

// A folder folds the stripes of one target in the background.
type folder struct {
	opts   JanitorOptions
	host   *chore.Host
	leader *Leader
	healer *heal.Healer
	t      *chore.Target
	policy policy
	wake   chan struct{}
	tight  atomic.Bool // the target is nearly full

	// Only run uses these.
	hour  int64  // the hour since 1970 whose daily sweeps were planned last
	sweep *sweep // the sweep under way, or nil

	mu      sync.Mutex // guards all below
	queue   map[stripe.Stripe]queued
	unswept map[peer.SlotRef]time.Time // the slots to sweep, and since when they wait
}

// A queued stripe waits for its fold.
type queued struct {
	peer.SlotRef
	due time.Time
}

// add queues a stripe. If the queue has as many as limit, it leaves the stripe to a sweep.
func (f *folder) add(x stripe.Stripe, q queued, limit int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch _, has := f.queue[x]; {
	case has:
	case len(f.queue) < limit:
		f.queue[x] = q
		pause.Signal(f.wake)
	default:
		f.planSweep(q.SlotRef)
	}
}

// backlog returns the number of queued stripes.
func (f *folder) backlog() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.queue)
}

// run folds and sweeps until the server is closed.
func (f *folder) run() {
	for pause.Until(f.host.Ctx, f.host.Tick, f.wake) {
		if f.t.Serves() {
			f.planDailySweeps(time.Now())
			f.continueSweep()
			_ = parallel.Each(f.dueStripes(), foldParallel, f.foldQueued)
		}
	}
}

// dueStripes returns the queued stripes that do not wait for a retry, the oldest first.
func (f *folder) dueStripes() (due []stripe.Stripe) {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	for x, q := range f.queue {
		if !q.due.After(now) {
			due = append(due, x)
		}
	}
	slices.SortFunc(due, func(a, b stripe.Stripe) int { return f.queue[a].due.Compare(f.queue[b].due) })
	return due
}

// foldQueued takes a stripe from the queue and folds it. Stripes that fail may fill only half of the queue, so that
// they do not keep others out.
func (f *folder) foldQueued(x stripe.Stripe) error {
	f.mu.Lock()
	ref := f.queue[x].SlotRef
	delete(f.queue, x)
	f.mu.Unlock()
	if f.host.Ctx.Err() == nil && f.foldInTurn(ref, x) != nil {
		f.add(x, queued{ref, time.Now().Add(retryTicks * f.host.Tick)}, maxQueued/2)
	}
	return nil
}

// foldInTurn judges a stripe again, since it may have been overwritten or deleted, and folds it when the throttle
// allows.
func (f *folder) foldInTurn(ref peer.SlotRef, x stripe.Stripe) error {
	sl, ok := peer.Find(f.host.Map(), ref.Pool, ref.Slot)
	if !ok || !f.isInCharge(sl) {
		return nil
	}
	if !sl.CanFold() {
		return ErrCannotFold
	}
	vs, err := peer.Stored(f.t.Store, rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: uint8(sl.Position(f.t.ID))})
	if err != nil {
		return err
	}
	how := f.judge(sl, vs, f.policy.may.Idle)
	if how == keep {
		return nil
	}
	if how == throttled {
		end, err := f.opts.BeginTask()
		if err != nil {
			return err
		}
		defer end()
	}
	return f.fold(sl, x, vs)
}

// isInCharge reports whether the target looks for stripes to fold in a slot. The leader does. Other members do if they
// know what the leader cannot: that they are nearly full, or, while a data target leads, their own overlays.
func (f *folder) isInCharge(sl peer.Slot) bool {
	return sl.LeaderID() == f.t.ID ||
		sl.Map.Has(withAskedFolds) && sl.Index(f.t.ID) >= 0 && (f.tight.Load() || sl.Leader() < int(sl.Pool.Scheme.K))
}

func (f *folder) judge(sl peer.Slot, vs []stripe.Version, since time.Duration) urgency {
	if sl.Forfeited && !f.tight.Load() && !f.policy.must.Want(vs, since) {
		return keep // no lost version could come back below the fold
	}
	return f.policy.judge(sl.Pool.Scheme, uint8(sl.Position(f.t.ID)), vs, since, f.tight.Load())
}

// fold folds a stripe of which the target has the versions vs, or has the slot's leader do it.
func (f *folder) fold(sl peer.Slot, x stripe.Stripe, vs []stripe.Version) (err error) {
	ctx, cancel := context.WithTimeout(f.host.Ctx, 4*chore.CallTimeout)
	defer cancel()
	if sl.LeaderID() == f.t.ID {
		err = f.leader.Fold(ctx, f.t, f.healer.Job(sl, x), rfs.Tag{})
	} else {
		err = sl.AskLeader(ctx, f.host, x, lastOverlay(vs), wire.FlagFold)
	}
	if err != nil {
		f.host.Log.Debug("stripe not folded", "inode", x.Inode, "stripe", x.Stripe, "err", err)
	}
	return err
}
