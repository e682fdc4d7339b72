package heal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/server/internal/reclaim"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const (
	// SyncSlots is how many slots a target syncs at a time. A more endangered slot may exceed it: see mayBegin.
	SyncSlots = 4
	// absentTicks is how many ticks a member waits for absent members that may have the only copies of unsynced writes.
	// After that fsync fails for those writes (placement.Map.Lost). For synced writes it waits without a limit.
	absentTicks = 30
)

// ResyncOptions connect a Resync with its server.
type ResyncOptions struct {
	Meta interface {
		SlotsSynced(ctx context.Context, t rfs.TargetID, slots []placement.SlotEpoch) (rfs.Epoch, error)
	}
	// Scrub is notified of each version that the target gets back, and when the target is in sync in all slots.
	Scrub interface {
		Restored([]chunkstore.BadVersion)
		InSync()
	}
	Lease     func() time.Duration // returns the length of the target's current lease
	CopyFloor func(chunkstore.Floor) error
	Reclaim   *reclaim.Reclaimer
	Stripes   int // how many stripes of a slot are synced at a time
}

// A Resync brings a target up to date. It syncs the slots in which the target may have missed writes, and the slots
// that are moving to the target. It drops the shards of slots that have moved away.
type Resync struct {
	opts    ResyncOptions
	host    *chore.Host
	t       *chore.Target
	changed chan struct{} // the map changed
	agreer  agreer
	voucher voucher

	Syncing          atomic.Int64 // slots still to be synced
	Synced, Compared atomic.Int64 // count the slots synced and the stripes compared

	// Only Run's goroutine uses the following fields. Workers send their results to it through events.
	events    chan func()
	work      sync.WaitGroup
	running   map[peer.SlotRef]int       // the slots being compared, each with its Endangered.spare at the start
	rest      map[peer.SlotRef]time.Time // the earliest time at which each slot may be compared again
	ready     []comparison               // compared slots that are not yet reported to the metadata service
	reporting bool
	sweeping  bool
	looked    *placement.Map // the map of the last call of dropStrays, successful or not
	swept     *placement.Map // the map of the last successful call of dropStrays

	// unswept has the slots in which dropStrays has found strays, and not dropped all. Only dropStrays uses it.
	unswept map[peer.SlotRef]bool

	mu         sync.Mutex               // guards all below
	takeovers  map[peer.SlotRef]int     // running takeovers; the target refuses PREPAREs in these slots
	absences   map[peer.SlotRef]absence // the absent members that each syncing slot waits for
	remainders map[peer.SlotRef]remainder
}

// A comparison records that a slot has been compared under map m.
type comparison struct {
	placement.SlotEpoch
	m *placement.Map
}

// holdsFor reports whether the comparison is still good for a member in a later epoch of its slot. A member that has
// stayed up has received all later writes. To become a holder, it also needs the same members beside it.
func (c comparison) holdsFor(t rfs.TargetID, now *placement.Map, sl *placement.Slot) bool {
	differs := func(id rfs.TargetID) bool { return !isSameRun(c.m, now, id) }
	i := sl.Index(t)
	return i >= 0 && !differs(t) && !(sl.Stale.Has(uint8(i)) && slices.ContainsFunc(sl.Members, differs))
}

// isSameRun reports whether a target has neither started nor stopped between two maps.
func isSameRun(was, now *placement.Map, id rfs.TargetID) bool {
	a, b := was.Target(id), now.Target(id)
	return a != nil && b != nil && a.State == b.State && a.Since == b.Since
}

// NewResync returns the Resync of a target. It does nothing until Run.
func NewResync(h *chore.Host, t *chore.Target, o ResyncOptions) *Resync {
	return &Resync{
		opts: o, host: h, t: t, changed: make(chan struct{}, 1), events: make(chan func()), swept: &placement.Map{},
		running: make(map[peer.SlotRef]int), rest: make(map[peer.SlotRef]time.Time),
		takeovers: make(map[peer.SlotRef]int), absences: make(map[peer.SlotRef]absence),
		remainders: make(map[peer.SlotRef]remainder), unswept: make(map[peer.SlotRef]bool),
		voucher: voucher{began: time.Now(), asked: make(chan struct{}, 1)},
		agreer:  agreer{host: h, t: t, slots: make(map[peer.SlotRef]*roundState)},
	}
}

// MapChanged makes Run look at the server's map again.
func (r *Resync) MapChanged() { pause.Signal(r.changed) }

// Run keeps the target in sync until the server is closed.
func (r *Resync) Run() {
	defer r.work.Wait()
	r.work.Go(r.agreer.run)
	for {
		select {
		case <-time.After(r.step(time.Now())):
		case <-r.changed:
		case f := <-r.events:
			f()
		case <-r.host.Ctx.Done():
			return
		}
	}
}

// step starts all work that is due. It returns how long Run may sleep unless an event arrives.
func (r *Resync) step(now time.Time) (wait time.Duration) {
	m := r.host.Map()
	todo := ToSync(m, r.t.ID)
	r.Syncing.Store(int64(len(todo)))
	if len(todo) == 0 && m.IsUp(r.t.ID) {
		r.opts.Scrub.InSync()
		r.mu.Lock()
		clear(r.remainders)
		r.mu.Unlock()
	}
	if !r.t.Serves() || !m.IsUp(r.t.ID) {
		return r.host.Tick
	}
	r.vouch(m)
	maps.DeleteFunc(r.rest, func(_ peer.SlotRef, until time.Time) bool { return !now.Before(until) })
	wait = time.Hour
	for _, x := range todo {
		if until, rests := r.rest[x.SlotRef]; rests {
			wait = min(wait, until.Sub(now))
		} else if _, runs := r.running[x.SlotRef]; !runs && r.mayBegin(x.spare) {
			r.compare(x)
		}
	}
	if !r.sweeping && r.looked != m {
		r.sweep(m)
	}
	return wait
}

// mayBegin reports whether the target may start to sync another slot. spare is the number of further member failures
// that the slot can tolerate. Only running syncs of equally or more endangered slots count against the limit.
func (r *Resync) mayBegin(spare int) bool {
	n := 0
	for _, other := range r.running {
		if other <= spare {
			n++
		}
	}
	return n < SyncSlots
}

// do runs work on a new goroutine. The function that work returns then runs on Run's goroutine.
func (r *Resync) do(work func() (then func())) {
	r.work.Go(func() {
		then := work()
		select {
		case r.events <- then:
		case <-r.host.Ctx.Done():
		}
	})
}

func (r *Resync) compare(x Endangered) {
	r.running[x.SlotRef] = x.spare
	began := time.Now()
	r.do(func() func() {
		c, err := r.syncSlot(r.host.Ctx, x.SlotRef)
		return func() {
			delete(r.running, x.SlotRef)
			if err == nil {
				r.rest[x.SlotRef] = time.Now().Add(1 << 62) // until it is reported
				r.ready = append(r.ready, c)
				r.report()
				return
			}
			if errors.Is(err, errUnflushed) {
				began = time.Now()
			}
			// Wait at least as long as the failed attempt took, so that this slot cannot starve the others.
			r.rest[x.SlotRef] = time.Now().Add(max(r.host.Tick, time.Since(began)))
			r.host.Log.Debug("slot not synced yet", "target", r.t.Name, "pool", x.Pool, "slot", x.Slot, "err", err)
		}
	})
}

// report tells the metadata service which slots are now in sync. Each report changes the map of the whole cluster, so
// only one runs at a time, and the slots that finish meanwhile are batched into the next.
func (r *Resync) report() {
	if r.reporting || len(r.ready) == 0 {
		return
	}
	batch := r.ready
	r.ready, r.reporting = nil, true
	r.do(func() func() {
		r.reportSynced(batch)
		return func() {
			// The map may still show a slot as syncing, if the slot has changed or the service did not answer.
			for _, c := range batch {
				r.rest[peer.SlotRef{Pool: c.Pool, Slot: c.Slot}] = time.Now().Add(r.host.Tick)
			}
			r.reporting = false
			r.report()
		}
	})
}

func (r *Resync) sweep(m *placement.Map) {
	r.sweeping, r.looked = true, m
	swept := r.swept
	r.do(func() func() {
		swept = r.dropStrays(m, swept)
		return func() { r.sweeping, r.swept = false, swept }
	})
}

// Endangered records a degraded slot, and how many more member failures it can tolerate without losing data.
type Endangered struct {
	peer.SlotRef
	spare int
}

// needsSync reports whether the target must be synced in the slot.
func needsSync(sl *placement.Slot, t rfs.TargetID) bool {
	i := sl.Index(t)
	return i >= 0 && sl.Syncing.Has(uint8(i)) || sl.IncomingIndex(t) >= 0
}

// ToSync returns the slots in which the target must be synced, the most endangered first.
func ToSync(m *placement.Map, t rfs.TargetID) (list []Endangered) {
	for sl := range peer.All(m) {
		if needsSync(sl.Slot, t) {
			list = append(list, Endangered{sl.Ref(), m.SpareMembers(sl.Pool, sl.Slot)})
		}
	}
	slices.SortStableFunc(list, func(a, b Endangered) int { return cmp.Compare(a.spare, b.spare) })
	return list
}

// syncSlot syncs the target in one slot. The result records the slot epoch for which the sync is valid. The steps are:
//
//	ask all live members at the slot's epoch      from then on they refuse requests of older epochs
//	list the stripes that have changed            or all stripes, if the change sets do not suffice (agree.go)
//	compare the lists, stripe by stripe           stripe.Decide finds the stripes that differ
//	RESOLVE these with FlagSync                   the leader repairs, drops and completes versions (differ.go)
//	take the floors of truncations                if another target may have missed some (peer/floors.go)
//	SYNC all live members                         the versions that the target got are durable on k of them
func (r *Resync) syncSlot(ctx context.Context, ref peer.SlotRef) (c comparison, err error) {
	m := r.host.Map()
	sl, ok := peer.Find(m, ref.Pool, ref.Slot)
	if !ok {
		return c, fmt.Errorf("pool %d has been removed: %w", ref.Pool, rfs.ErrStale)
	}
	if needsSync(sl.Slot, r.t.ID) {
		err = r.compareSlot(ctx, sl)
		r.host.RefreshIfStale(err, m)
	}
	up := placement.SlotEpoch{Pool: ref.Pool, Slot: ref.Slot, Epoch: sl.Epoch, Lost: m.Lost(sl.Pool, sl.Slot)}
	return comparison{up, m}, err
}

// reportSynced tells the metadata service in which slots the target is in sync, and repeats that until the map shows
// it. It skips a slot that has changed in a way that requires a new comparison.
func (r *Resync) reportSynced(list []comparison) {
	for m := r.host.Map(); m.IsUp(r.t.ID); m = r.host.Map() {
		var left []comparison
		var say []placement.SlotEpoch
		for _, x := range list {
			if m.IsRemoved(x.Pool) {
				continue
			}
			sl := &m.Pool(x.Pool).Slots[x.Slot]
			switch {
			case !needsSync(sl, r.t.ID):
				r.Synced.Add(1)
			case sl.Epoch == x.Epoch, x.holdsFor(r.t.ID, m, sl):
				x.Epoch = sl.Epoch
				left, say = append(left, x), append(say, x.SlotEpoch)
			}
		}
		if list = left; len(list) == 0 {
			return
		}
		epoch, err := r.reportOnce(m, say)
		if err != nil || r.host.Map().Epoch < epoch {
			return
		}
	}
}

// An absence records which positions of a slot have an absent target, and when this target began to wait for them.
type absence struct {
	absent rfs.ShardSet
	up     rfs.Epoch // the epoch in which this target came up; a restart resets the wait
	since  time.Time
}

// stillWaits reports whether the target should keep waiting for the absent members of a slot. The wait times out after
// limit. It restarts when the set of absent members changes, or when the target comes up again, as shown by a new
// epoch in up.
func (r *Resync) stillWaits(ref peer.SlotRef, absent rfs.ShardSet, up rfs.Epoch, limit time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if absent.IsEmpty() {
		delete(r.absences, ref)
		return false
	}
	if h := r.absences[ref]; h.absent != absent || h.up != up {
		r.absences[ref] = absence{absent, up, time.Now()}
	}
	return time.Since(r.absences[ref].since) < limit
}

// AwaitsAbsent reports whether a slot that is being synced has absent targets.
func (r *Resync) AwaitsAbsent() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.absences) > 0
}

// compareSlot brings the target up to date with the slot's live members, if enough of them are up.
func (r *Resync) compareSlot(ctx context.Context, sl peer.Slot) error {
	m := sl.Map
	v, ids := sl.View()
	v.Sync = true
	me := slices.Index(ids, r.t.ID)
	if me < 0 {
		return fmt.Errorf("target %s is down in the map of epoch %d: %w", r.t.Name, m.Epoch, rfs.ErrUnavailable)
	}
	waits := r.stillWaits(sl.Ref(), v.Absent, m.Target(r.t.ID).Since, absentTicks*r.host.Tick)
	if !v.Informed || waits && m.Lost(sl.Pool, sl.Slot).End > 0 {
		return fmt.Errorf("slot %d of pool %d: too few targets are up again: %w", sl.ID, sl.Pool.ID, rfs.ErrUnavailable)
	}
	short, err := r.settleSlot(ctx, sl, v, me)
	if err == nil {
		err = sl.TakeFloors(ctx, peer.AskBy(r.host, m), r.t.ID, r.opts.CopyFloor)
	}
	if err != nil {
		return err
	}
	if short {
		r.agreer.afterResync(ctx, sl.Ref())
	}
	if err = r.flushMembers(ctx, sl, ids); err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.remainders[sl.Ref()] = remainder{epoch: sl.Epoch, short: short} // a slow flush costs no second comparison
		return fmt.Errorf("%w: %w", errUnflushed, err)
	}
	return nil
}

var errUnflushed = errors.New("the slot is compared, but not flushed")

// flushMembers makes durable what the targets had at the comparison. This target has got only the newest version of
// each stripe. If the others lost that one, it would count as a holder of the older ones without having them.
func (r *Resync) flushMembers(ctx context.Context, sl peer.Slot, ids []rfs.TargetID) error {
	return parallel.Each(ids, len(ids), func(id rfs.TargetID) error {
		if err := r.host.Flush(ctx, sl.Map, id, wire.FlagBackground); err != nil {
			return err
		}
		if !isSameRun(sl.Map, r.host.Map(), id) {
			return fmt.Errorf("target %v has restarted since the comparison: %w", id, rfs.ErrUnavailable)
		}
		return nil
	})
}

// inventory lists the stripes that member me must compare. If short is false, these are all stripes of the slot.
func (r *Resync) inventory(ctx context.Context, sl peer.Slot, me int) (lists *peer.Inventory, short bool, err error) {
	ask := peer.AskBy(r.host, sl.Map)
	if sl.Map.Has(withChangeSets) && sl.Index(r.t.ID) >= 0 {
		sets, err := peer.AskChanges(ctx, r.host, sl, peer.StepList)
		if err == nil && !sets.Valid(me) {
			err = r.t.Store.ForgetChanges(sl.Pool.ID, sl.ID) // so that the slot gets a round, which starts a valid set
		}
		if err != nil {
			return nil, false, err
		}
		if sets.Valid(me) && sets.Suffice() {
			if err = sets.AddIncoming(ctx, ask, r.t.Store); err == nil {
				lists, err = sets.Inventory(ctx, ask)
			}
			return lists, true, err
		}
		r.host.Log.Debug("change sets do not suffice: comparing all stripes", "target", r.t.Name, "pool", sl.Pool.ID, "slot", sl.ID)
	}
	lists, err = peer.OpenInventory(ctx, ask, sl, rfs.ShardKey{})
	return lists, false, err
}

// inDoubt reports whether the stripe has a version of unknown fate whose write set includes member me. That is a
// version which is complete on no readable member, and which only a part of its write set stores: it may have been
// committed, or dropped. If the whole write set stores it, it is just a write in progress.
func inDoubt(v *stripe.View, stored [][]stripe.Version, me int) bool {
	has := func(i int, id stripe.ID) bool {
		return slices.ContainsFunc(stored[i], func(x stripe.Version) bool { return x.ID == id })
	}
	for i, owner := range v.Members {
		for _, x := range stored[i] {
			if x.State == wire.Complete && owner.Readable || !x.W.Has(v.Members[me].Pos) {
				continue
			}
			for j, m := range v.Members {
				if x.W.Has(m.Pos) && !has(j, x.ID) {
					return true
				}
			}
		}
	}
	return false
}

// Lacked returns the versions that plan p repairs on member i.
func Lacked(p *stripe.Plan, ref peer.SlotRef, x stripe.Stripe, v *stripe.View, i int) (lacked []chunkstore.BadVersion) {
	for _, a := range p.Repairs {
		if a.Member == i && !a.Blank {
			key := rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: v.Members[i].Pos}
			lacked = append(lacked, chunkstore.BadVersion{Pool: ref.Pool, Slot: ref.Slot, Key: key, Tag: a.ID.Tag, Kind: peer.StoreKind(a.ID.Kind)})
		}
	}
	return lacked
}
