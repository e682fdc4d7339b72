package leader

import (
	"context"
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A Janitor cleans up after the writes on one target. It keeps a backlog of recently changed stripes, asks the leader
// to settle versions that dead writers left prepared, and folds overlays.
type Janitor struct {
	opts   JanitorOptions
	host   *chore.Host
	t      *chore.Target
	folder *folder
	fold   stripe.FoldPolicy // opts.Fold with its defaults
	wake   chan struct{}
	loaded chan struct{} // closed when load has added the stripes from before the server's start

	mu    sync.Mutex // guards items; taken after gatherings.mu, and before folder.mu
	items map[stripe.Stripe]item
}

// An item is a stripe of the backlog.
type item struct {
	pool     rfs.PoolID
	slot     rfs.SlotID
	shard    uint8
	last     time.Time // the time of the stripe's last PREPARE
	visited  time.Time // the end of the last visit that left work
	overlays int       // the stripe.Weight of the overlays since the janitor's last visit
	due      bool      // visit the stripe in the next round, whatever its age
}

// JanitorOptions connect a Janitor with its server.
type JanitorOptions struct {
	Fold         stripe.FoldPolicy // server.Options.Fold
	ResolveAfter time.Duration     // a version that is still prepared after this time is settled
	// BeginTask waits until the target's throttle admits a background task.
	BeginTask func() (end func(), err error)
	// Usage returns the target's space, or nil if that is not known yet.
	Usage func() *chunkstore.Usage
}

// NewJanitor returns the Janitor of a target.
func NewJanitor(ld *Leader, h *heal.Healer, t *chore.Target, o JanitorOptions) *Janitor {
	f := &folder{
		opts: o, host: ld.host, leader: ld, healer: h, t: t, policy: newPolicy(o.Fold),
		wake: make(chan struct{}, 1), queue: map[stripe.Stripe]queued{}, unswept: map[peer.SlotRef]time.Time{},
	}
	return &Janitor{
		opts: o, host: ld.host, t: t, folder: f, fold: f.policy.may,
		wake: make(chan struct{}, 1), loaded: make(chan struct{}), items: make(map[stripe.Stripe]item),
	}
}

// Prepared adds the stripe of a stored PREPARE to the backlog. An overlay also cancels the gathering of its stripe.
func (j *Janitor) Prepared(p *wire.Prepare, segments int) {
	if j.add(p, segments) > j.fold.Overlays {
		j.Wake()
	}
	if p.Kind() == wire.Partial {
		j.folder.leader.gatherings.overlaid(gatherKey{peer.StripeOf(p.Key), j.t.ID})
	}
}

// add adds the stripe of a PREPARE to the backlog. It returns the total weight of the stripe's overlays since the
// janitor's last visit.
func (j *Janitor) add(p *wire.Prepare, segments int) int {
	now := time.Now()
	j.mu.Lock()
	defer j.mu.Unlock()
	x := j.items[peer.StripeOf(p.Key)]
	x.pool, x.slot, x.shard, x.last = p.Pool, p.Slot, p.Key.Shard, now
	if p.Kind() == wire.Partial {
		x.overlays += stripe.Weight(segments)
	}
	j.items[peer.StripeOf(p.Key)] = x
	return x.overlays
}

// Wake makes the janitor start its next round now.
func (j *Janitor) Wake() { pause.Signal(j.wake) }

// Backlog returns the number of stripes that the janitor has to look at.
func (j *Janitor) Backlog() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.items) + j.folder.backlog()
}

// AwaitsFold reports whether the target should push back on a client's overlay, because the stripe's folds have fallen
// behind. The client then retries later. The janitor's next visit lifts the block even if the fold fails, so that
// writes go on while a member is being synced.
func (j *Janitor) AwaitsFold(sl peer.Slot, p *wire.Prepare) bool {
	return p.Kind() == wire.Partial && p.Session != 0 && p.Flags&wire.FlagRepair == 0 &&
		j.fold.Behind(j.newOverlays(peer.StripeOf(p.Key))) && j.folder.isInCharge(sl)
}

// newOverlays returns the total weight of the stripe's overlays since the janitor's last visit.
func (j *Janitor) newOverlays(s stripe.Stripe) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.items[s].overlays
}

// LookSoon makes the janitor visit the stripe in its next round, if the stripe is in the backlog.
func (j *Janitor) LookSoon(s stripe.Stripe) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if x, ok := j.items[s]; ok {
		x.due = true
		j.items[s] = x
	}
}

// dueItems returns the items to look at now. They stay in the backlog until finishItem.
func (j *Janitor) dueItems(quiet time.Duration, now time.Time) map[stripe.Stripe]item {
	j.mu.Lock()
	defer j.mu.Unlock()
	due := make(map[stripe.Stripe]item)
	for s, x := range j.items {
		if x.due || x.overlays > j.fold.Overlays || min(now.Sub(x.last), now.Sub(x.visited)) >= quiet {
			due[s] = x
		}
	}
	return due
}

// finishItem removes a finished item from the backlog, unless its stripe has changed meanwhile. It postpones an
// unfinished item.
func (j *Janitor) finishItem(s stripe.Stripe, was item, done bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	x, ok := j.items[s]
	if !ok {
		return
	}
	if done && x.last.Equal(was.last) {
		delete(j.items, s)
		return
	}
	x.due, x.overlays = false, x.overlays-was.overlays
	if !done {
		x.visited = time.Now()
	}
	j.items[s] = x
}

// Run settles versions that dead writers left prepared, and folds overlays, until the server is closed.
func (j *Janitor) Run() {
	j.load()
	close(j.loaded)
	j.host.Go(j.folder.run)
	quiet := min(j.opts.ResolveAfter, j.fold.Idle)
	for pause.Until(j.host.Ctx, j.host.Tick, j.wake) {
		if !j.t.Serves() {
			continue
		}
		j.folder.watchSpace(j.opts.Usage())
		due := j.dueItems(quiet, time.Now())
		for _, x := range slices.SortedFunc(maps.Keys(due), func(a, b stripe.Stripe) int { return due[a].last.Compare(due[b].last) }) {
			if j.host.Ctx.Err() != nil {
				return
			}
			j.finishItem(x, due[x], j.resolveAndFold(x, due[x]))
		}
	}
}

// settleParallel is how many stripes Settle works on at a time.
const settleParallel = 16

// Settle settles the prepared versions of the given files without the usual delay. The files' writers must be dead
// and fenced, and the ranges in ascending order.
func (j *Janitor) Settle(ctx context.Context, files []rfs.InodeRange) error {
	if err := pause.Await(ctx, j.loaded); err != nil {
		return err
	}
	j.mu.Lock()
	items := maps.Clone(j.items)
	j.mu.Unlock()
	some := slices.DeleteFunc(slices.Collect(maps.Keys(items)), func(x stripe.Stripe) bool {
		i := sort.Search(len(files), func(i int) bool { return files[i].End > x.Inode })
		return i == len(files) || files[i].First > x.Inode
	})
	return parallel.Each(some, settleParallel, func(x stripe.Stripe) error {
		it := items[x]
		sl, ok := peer.Find(j.host.Map(), it.pool, it.slot)
		if !ok || sl.Position(j.t.ID) != int(it.shard) {
			return nil
		}
		vs, err := peer.Stored(j.t.Store, rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: it.shard})
		if tag := highestPrepared(vs); err == nil && !tag.IsZero() {
			err = sl.AskLeader(ctx, j.host, x, tag, 0)
		}
		return err
	})
}

func highestPrepared(vs []stripe.Version) rfs.Tag {
	return peer.HighestOf(vs, func(v *stripe.Version) bool { return v.State == wire.Prepared })
}

// load fills the backlog when the server starts. It adds each stripe that has a prepared version.
func (j *Janitor) load() {
	for sh, err := range j.t.Store.Unsettled() {
		if err != nil {
			j.host.Log.Warn("could not list the unfinished writes: readers and the scrub settle them", "target", j.t.Name, "err", err)
			return
		}
		v := &sh.Versions[len(sh.Versions)-1]
		if sl, ok := peer.Find(j.host.Map(), v.Pool, v.Slot); ok && sl.Position(j.t.ID) == int(sh.Key.Shard) {
			j.add(&wire.Prepare{Common: wire.Common{Key: sh.Key, Pool: v.Pool, Slot: v.Slot}}, 0)
		}
	}
}

// resolveAndFold asks the leader to settle a stripe's old prepared versions, and has its overlays folded if the policy
// says so. It returns false if the janitor must visit the stripe again.
func (j *Janitor) resolveAndFold(x stripe.Stripe, it item) (done bool) {
	sl, ok := peer.Find(j.host.Map(), it.pool, it.slot)
	if !ok {
		return sl.Map.IsRemoved(it.pool)
	}
	if sl.Position(j.t.ID) != int(it.shard) {
		return true // the slot has moved to another target
	}
	key := rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: it.shard}
	vs, err := peer.Stored(j.t.Store, key)
	if err != nil || sl.Leader() < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(j.host.Ctx, 4*chore.CallTimeout)
	defer cancel()
	since := time.Since(it.last)
	if tag := highestPrepared(vs); !tag.IsZero() {
		aged := since >= j.opts.ResolveAfter || it.due
		if !aged && it.overlays <= j.fold.Overlays {
			return false
		}
		if aged && sl.AskLeader(ctx, j.host, x, tag, 0) != nil {
			return false
		}
		if vs, err = peer.Stored(j.t.Store, key); err != nil {
			return false
		}
	}
	// A stripe with a prepared version stays in the backlog: if the writer dies, nothing else remembers the version.
	settled := highestPrepared(vs).IsZero()
	if !j.folder.isInCharge(sl) || !slices.ContainsFunc(vs, func(v stripe.Version) bool { return v.Kind == wire.Partial }) {
		return settled
	}
	how := j.folder.judge(sl, vs, since)
	if how == keep {
		return settled && since >= j.fold.Idle
	}
	// The janitor folds a busy stripe itself, ahead of the queue. Its writers may have to wait for that (AwaitsFold).
	now := how == overdue || how == urgent && it.overlays > j.fold.Overlays
	if !now || j.folder.fold(sl, x, vs) != nil {
		j.folder.add(x, queued{sl.Ref(), time.Now()}, maxQueued)
	}
	return settled
}
