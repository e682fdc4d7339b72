package keeper

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// This file has the chores for snapshots and clones, which package state explains. They depend only on the state, so a
// new leader continues them.

const (
	// setsParallel is how many accounts get a command at a time. Scheduled snapshots of many accounts fall due at the
	// same moment.
	setsParallel = 32
	// cloneTime is how long a file without writers stays paused for a clone. The limit is needed because the cloning
	// client may have died.
	cloneTime = 2 * time.Second
	// namedClients limits how many clients a failure message lists.
	namedClients = 3
)

// A drainer handles the pauses that snapshots and clones need. It makes the writers yield, and then ends the pause.
type drainer struct {
	*term
	homes state.Homes
	seen  map[uint64]*drainTimes // by the index of the pause
}

type drainTimes struct{ began, over time.Time }

func (d *drainer) pass() rest {
	began := time.Now()
	all, index, err := d.State.Drains(&d.homes)
	if err != nil {
		d.Log.Error("writers not read", "err", err)
	}
	seen := make(map[uint64]*drainTimes, len(all))
	var ends []*metapb.EndPause
	for _, p := range all {
		times := cmp.Or(d.seen[p.GetIndex()], &drainTimes{began: began})
		seen[p.GetIndex()] = times
		if failure, end := d.step(p, times, index); end {
			ends = append(ends, &metapb.EndPause{Object: p.GetObject(), Index: p.GetIndex(), Failure: failure})
		}
	}
	if d.seen = seen; len(all) == 0 {
		return rest{shortRest, retryAfter}
	}
	next := rest{least: halfTime(began)}
	_ = parallel.Each(ends, setsParallel, func(op *metapb.EndPause) error { // the next pass tries again
		return d.execute(&metapb.Command{Op: &metapb.Command_EndPause{EndPause: op}})
	})
	return next
}

// step recalls the grants that a pause is waiting for, and reports whether to end the pause. Clients get half a lease
// to respond, which is also long enough for a killed client's session to end.
func (d *drainer) step(p *state.Drain, times *drainTimes, index uint64) (failure string, end bool) {
	waited, limit := time.Since(times.began), d.SessionLease/2
	switch {
	case p.GetFailed():
		return "", waited > 2*limit
	case p.IsOver():
		times.over = cmp.Or(times.over, time.Now())
		return "", p.GetAccount() || time.Since(times.over) > cloneTime
	case waited > limit:
		failure = fmt.Sprintf("%s for %v", d.blame(p), limit)
		d.Log.Warn("a snapshot or clone has failed", "inode", rfs.InodeID(p.GetObject()), "reason", failure)
		return failure, true
	}
	for _, ino := range slices.Sorted(maps.Keys(p.Names)) {
		d.Leader.Recall(grant.Names, ino, p.Names[ino], index)
	}
	for _, ino := range slices.Sorted(maps.Keys(p.Writes)) {
		d.Leader.Recall(grant.Writes, ino, p.Writes[ino], index)
	}
	return "", false
}

// blame says which clients hold a pause up.
func (d *drainer) blame(p *state.Drain) string {
	var names []string
	for _, held := range slices.AppendSeq(slices.Collect(maps.Values(p.Names)), maps.Values(p.Writes)) {
		for _, g := range held {
			if name := d.State.SessionName(g.Session); name != "" {
				names = append(names, fmt.Sprintf("%s (session %d)", name, g.Session))
			}
		}
	}
	slices.Sort(names)
	if names = slices.Compact(names); len(names) == 0 {
		return "the targets have not told the size of a file whose writer has died"
	} else if len(names) > namedClients {
		names = append(names[:namedClients], fmt.Sprintf("%d more", len(names)-namedClients))
	}
	return "no answer came from the client " + strings.Join(names, ", ")
}

func isUnsynced(s *metapb.Snapshot) bool { return s.GetIndex() > 0 && !s.GetReady() && !s.GetRemoved() }

// syncSnapshots flushes all targets, and then marks the snapshots that were taken before the flush as ready. Writers
// are not blocked meanwhile.
func (t *term) syncSnapshots() rest {
	op := &metapb.SnapshotsSynced{}
	for _, set := range t.State.SnapshotSets(func(set *metapb.SnapshotSet, _ int64) bool { return slices.ContainsFunc(set.GetAll(), isUnsynced) }) {
		for _, s := range set.GetAll() {
			if isUnsynced(s) {
				op.Tags = append(op.Tags, s.GetTag())
			}
		}
	}
	if len(op.Tags) == 0 {
		return rest{shortRest, retryAfter}
	}
	err := parallel.Each(t.State.Map().Pools, 1, func(p placement.Pool) error {
		return t.eachDurably(p.ID, allSlots, t.sync)
	})
	if err == nil {
		t.newestMap() // it says whether targets have lost writes
		err = t.execute(&metapb.Command{Op: &metapb.Command_SnapshotsSynced{SnapshotsSynced: op}})
	}
	if err != nil {
		t.Log.Debug("snapshots not durable yet", "err", err)
	}
	next := goOnIf(err == nil)
	next.least = max(next.least, time.Duration(t.State.Policies().Of(rfs.RootInode).GetFlushInterval()))
	return next
}

// A tender takes scheduled snapshots, removes snapshots that exceed the limit on their number or space, and drops
// their versions.
type tender struct {
	*term
	trash *Trash
}

func (t tender) pass() rest {
	began := time.Now()
	c := conditions{
		now: t.Now(), policies: t.State.Policies(), crowded: t.Crowded(), short: t.trash.cannotHelp(),
		spares: t.State.Version() >= withSparedSnapshots,
	}
	sets := t.State.SnapshotSets(func(set *metapb.SnapshotSet, bound int64) bool { return c.nextFor(set, bound) != nil })
	err := parallel.Each(sets, setsParallel, func(set *metapb.SnapshotSet) error {
		cmd := c.nextFor(set, set.GetBound())
		if op := cmd.GetSubtree().GetRemoveSnapshot(); op.GetReason() != metapb.Eviction_NONE {
			t.Log.Warn("snapshots hold more than they may: the oldest goes", "account", set.GetAccount(), "name", string(op.GetName()),
				"held", set.GetHeld(), "most", set.GetBound(), "reason", op.GetReason())
			if !c.spares {
				op.Reason = metapb.Eviction_NONE
			}
		}
		return errorOf(t.Leader.Execute(t.ctx, cmd))
	})
	if err != nil {
		t.Log.Debug("snapshots not tended yet", "err", err)
	}
	if len(sets) == 0 || err != nil {
		return rest{linger, time.Second}
	}
	return goOnIf(true).after(began)
}

// conditions has the inputs of a pass of the tender, apart from the snapshots themselves.
type conditions struct {
	now      agreed.Time
	policies state.Policies
	crowded  bool // the disks of the replicas are nearly full
	short    bool // the cluster is short of space
	spares   bool // the cluster's version supports spared snapshots and evictions
}

// A census summarizes the snapshots of an account. Its pointers refer only to readable snapshots.
type census struct {
	newest, spared        *metapb.Snapshot
	first, firstScheduled *metapb.Snapshot // the oldest ones that are not spared
	scheduled             uint32           // how many scheduled ones are not spared
	removing, taking      bool
}

func censusOf(set *metapb.SnapshotSet) (n census) {
	for _, s := range set.GetAll() {
		n.removing, n.taking = n.removing || s.GetRemoved(), n.taking || !s.GetRemoved() && !s.GetReady()
		if !s.GetReady() || s.GetRemoved() {
			continue
		}
		if n.newest = s; s.GetSpared() != 0 {
			n.spared = s
		} else if n.first = cmp.Or(n.first, s); s.GetScheduled() {
			n.firstScheduled, n.scheduled = cmp.Or(n.firstScheduled, s), n.scheduled+1
		}
	}
	return n
}

// nextFor returns the next command for the snapshots of an account, or nil.
func (c *conditions) nextFor(set *metapb.SnapshotSet, bound int64) *metapb.Command {
	n, policy := censusOf(set), c.policies.Of(rfs.InodeID(set.GetAccount()))
	over := bound > 0 && set.GetHeld() > bound
	cmd := &metapb.SubtreeCommand{Dir: set.GetAccount()}
	remove := func(s *metapb.Snapshot, why metapb.Eviction_Reason) {
		cmd.Op = &metapb.SubtreeCommand_RemoveSnapshot{RemoveSnapshot: &metapb.RemoveSnapshot{Name: s.GetName(), Reason: why}}
	}
	switch {
	case c.spares && n.newest != nil && over != (n.spared != nil) && !n.removing:
		cmd.Op = &metapb.SubtreeCommand_SpareSnapshot{SpareSnapshot: &metapb.SpareSnapshot{}}
	case c.isDue(set, policy) && !n.taking && !c.crowded:
		cmd.Op = &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Scheduled: true}}
	case set.GetRule().GetEvery() > 0 && n.scheduled > set.GetRule().GetKeep():
		remove(n.firstScheduled, metapb.Eviction_NONE)
	case set.GetRule().GetEvery() > 0 && n.scheduled == set.GetRule().GetKeep() && n.spared.GetScheduled() &&
		n.spared.GetIndex() < n.firstScheduled.GetIndex() && c.isGraceOver(n.spared, policy):
		// This applies even if the policy protects snapshots.
		remove(n.spared, metapb.Eviction_GRACE_OVER)
	case n.removing: // finish the removal first, since it lowers the held space
		return &metapb.Command{Op: &metapb.Command_DropVersions{DropVersions: &metapb.DropVersions{Account: set.GetAccount()}}}
	case over:
		if s, why := c.victim(n, policy, set.GetHeld()-bound); s != nil {
			remove(s, why)
		}
	}
	if cmd.Op == nil {
		return nil
	}
	return &metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}}
}

// isDue reports whether a scheduled snapshot is due. Snapshots are due at multiples of the schedule's interval since
// 1970. A user's schedule must also wait for a multiple of the policy's interval, because the schedule may predate the
// policy, or may have been set again.
//
// Each scheduled snapshot pushes an old one out. So none is due while the time is disputed, or because it has gone
// back a little, as it may with another leader.
func (c *conditions) isDue(set *metapb.SnapshotSet, policy *metapb.Policy) bool {
	hasTurned := func(since, interval int64) bool {
		now := c.now.Latest
		return now/interval > since/interval || now/interval < (since-int64(time.Minute))/interval
	}
	every, least := set.GetRule().GetEvery(), policy.GetInterval()
	return every > 0 && !c.now.Disputed() && hasTurned(set.GetTried(), every) &&
		(least == 0 || set.GetAdminsSchedule() || policy.GetProtect() || hasTurned(set.GetBegan(), least))
}

func (c *conditions) isGraceOver(spared *metapb.Snapshot, policy *metapb.Policy) bool {
	return c.now.Passed-spared.GetSpared() >= policy.GetGrace()
}

// victim chooses the snapshot to remove from an account that is excess bytes above its bound, or nil.
//
// The oldest snapshot is removed first. A spared snapshot is kept for its grace period
// (raftmeta/state/internal/snapshots/held.go). During that period, later snapshots are kept too as long as the spared
// one's own files account for the excess, and the newest is always kept.
func (c *conditions) victim(n census, policy *metapb.Policy, excess int64) (*metapb.Snapshot, metapb.Eviction_Reason) {
	oldest := n.first
	if oldest == nil || n.spared != nil && n.spared.GetIndex() < oldest.GetIndex() {
		oldest = n.spared
	}
	switch {
	case c.short && (policy.GetProtect() || oldest == n.spared):
		return oldest, metapb.Eviction_SHORT_OF_SPACE
	case policy.GetProtect():
	case oldest != n.spared:
		return oldest, metapb.Eviction_OVER_BOUND
	case c.isGraceOver(n.spared, policy):
		return n.spared, metapb.Eviction_GRACE_OVER
	case n.first != n.newest && excess > n.spared.GetBytes():
		return n.first, metapb.Eviction_OVER_BOUND
	}
	return nil, metapb.Eviction_NONE
}
