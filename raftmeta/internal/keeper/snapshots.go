package keeper

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/internal/parallel"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// The chores of snapshots and clones (raftmeta/state/pauses.go, catalog.go). All that they go by is in the state, so a new leader goes on with them.

const (
	// setsParallel is how many accounts get a command at a time. Scheduled snapshots come together.
	setsParallel = 32
	// cloneTime is how long a file without writers stays paused for its clone, whose client may have gone.
	cloneTime = 2 * time.Second
	// namedClients is how many clients a failure names.
	namedClients = 3
)

// A drainer has the writers in each pause yield, and ends the pause.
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

// step recalls what a pause waits for, and reports whether the pause is to end. Clients get half a lease: that also covers the end of a killed one.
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

// syncSnapshots has all targets flush, and makes the snapshots ready that were taken before. Writers go on meanwhile.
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
	err := parallel.Each(t.State.Map().Pools, 1, func(p placement.Pool) error { return t.each(p.ID, allSlots, t.sync) })
	if err == nil {
		err = t.execute(&metapb.Command{Op: &metapb.Command_SnapshotsSynced{SnapshotsSynced: op}})
	}
	if err != nil {
		t.Log.Debug("snapshots not durable yet", "err", err)
	}
	return goOnIf(err == nil)
}

// tendSnapshots makes scheduled snapshots, removes those that are too many or hold too much, and drops their versions.
func (t *term) tendSnapshots() rest {
	began := time.Now()
	sets := t.State.SnapshotSets(func(set *metapb.SnapshotSet, bound int64) bool { return t.nextFor(set, bound, began) != nil })
	err := parallel.Each(sets, setsParallel, func(set *metapb.SnapshotSet) error {
		cmd := t.nextFor(set, set.GetBound(), began)
		if name := cmd.GetSubtree().GetRemoveSnapshot().GetName(); name != nil && isOverBound(set, set.GetBound()) {
			t.Log.Warn("snapshots hold more than they may: the oldest goes", "account", set.GetAccount(), "name", string(name), "held", set.GetHeld(), "most", set.GetBound())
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

func isOverBound(set *metapb.SnapshotSet, bound int64) bool {
	return bound > 0 && set.GetHeld() > bound
}

// nextFor returns the next command for the snapshots of an account, or nil. Scheduled ones come at the multiples of their interval since 1970.
func (t *term) nextFor(set *metapb.SnapshotSet, bound int64, now time.Time) *metapb.Command {
	var first, firstScheduled *metapb.Snapshot
	scheduled, removing, taking := uint32(0), false, false
	for _, s := range set.GetAll() {
		removing, taking = removing || s.GetRemoved(), taking || !s.GetRemoved() && !s.GetReady()
		if s.GetReady() && !s.GetRemoved() {
			if first = cmp.Or(first, s); s.GetScheduled() {
				firstScheduled, scheduled = cmp.Or(firstScheduled, s), scheduled+1
			}
		}
	}
	cmd := &metapb.SubtreeCommand{Dir: set.GetAccount()}
	switch every := set.GetRule().GetEvery(); {
	case every > 0 && now.UnixNano()/every != set.GetTried()/every && !taking && !t.Crowded():
		cmd.Op = &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Scheduled: true}}
	case every > 0 && scheduled > set.GetRule().GetKeep():
		cmd.Op = &metapb.SubtreeCommand_RemoveSnapshot{RemoveSnapshot: &metapb.RemoveSnapshot{Name: firstScheduled.GetName()}}
	case removing: // which lowers what is held
		return &metapb.Command{Op: &metapb.Command_DropVersions{DropVersions: &metapb.DropVersions{Account: set.GetAccount()}}}
	case first != nil && isOverBound(set, bound):
		cmd.Op = &metapb.SubtreeCommand_RemoveSnapshot{RemoveSnapshot: &metapb.RemoveSnapshot{Name: first.GetName()}}
	default:
		return nil
	}
	return &metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}}
}
