package keeper

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/observe/lag"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Targets is what the heartbeats of storage daemons have told this leader.
type Targets struct {
	*term
	spaced  time.Time // when Watch last stored the space of targets
	refined time.Time // when it last stored small changes too
	tenures tenures
	onLate  func(*placement.Map, []rfs.TargetID) // Laggards.fellSilent

	rollbacks *rollbackGuard

	mu      sync.Mutex
	pulses  map[rfs.TargetID]pulse
	fences  map[rfs.TargetID]uint32 // the target knows of all session ends with lower numbers
	ousters []*ouster
}

// pulse is the last heartbeat of a target.
type pulse struct {
	seen time.Time
	state.Space
}

func newTargets(t *term) *Targets {
	ts := &Targets{term: t, spaced: time.Now(), pulses: map[rfs.TargetID]pulse{}, fences: map[rfs.TargetID]uint32{}}
	ts.rollbacks = newRollbackGuard(t)
	for _, x := range t.State.Map().Targets {
		ts.pulses[x.ID] = pulse{seen: ts.spaced}
	}
	return ts
}

// Heard notes that a target is alive.
func (ts *Targets) Heard(id rfs.TargetID, capacity, used int64) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.pulses[id] = pulse{time.Now(), state.Space{Capacity: capacity, Used: used}}
}

// lastSeen returns the time of a target's last heartbeat, zero if it is not known.
func (ts *Targets) lastSeen(id rfs.TargetID) time.Time {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.pulses[id].seen
}

// heartbeat renews the leases of a daemon's targets, and declares the failed ones down.
func (ts *Targets) heartbeat(ctx context.Context, h *metapb.Heartbeat) {
	var fell []rfs.TargetID
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); !t.GetFailed() {
			ts.Heard(id, t.GetCapacity(), t.GetUsed())
		} else if ts.State.Map().IsUp(id) {
			fell = append(fell, id)
		}
	}
	ts.Down(ctx, "its daemon says that it failed", fell...)
}

// Down declares targets down. They must have stopped serving: see oust.
func (ts *Targets) Down(ctx context.Context, why string, ids ...rfs.TargetID) {
	if len(ids) == 0 {
		return
	}
	ts.Log.Warn("targets down", "targets", ids, "why", why)
	ts.recordMarks(ctx)
	op := &metapb.TargetState{}
	for _, id := range ids {
		op.Targets = append(op.Targets, id[:])
	}
	ts.Leader.Execute(ctx, &metapb.Command{Op: &metapb.Command_TargetState{TargetState: op}})
}

// Watch declares silent targets down, and stores their space and marks once per lease. One goroutine calls it many
// times per lease.
func (ts *Targets) Watch(now time.Time) {
	ts.downLate(now)
	if now.Sub(ts.spaced) >= ts.TargetLease {
		ts.spaced = now
		ts.recordSpace(now)
		ts.recordMarks(ts.ctx)
	}
}

// downLate declares targets down that were silent for a lease.
func (ts *Targets) downLate(now time.Time) {
	m := ts.State.Map()
	var late []rfs.TargetID
	lease := ts.TargetLease
	if ts.missesTooMany(m) {
		lease *= 2
	}
	ts.mu.Lock()
	for i := range m.Targets {
		id := m.Targets[i].ID
		if p, known := ts.pulses[id]; !known {
			ts.pulses[id] = pulse{seen: now}
		} else if m.IsUp(id) && now.Sub(p.seen) > lease {
			late = append(late, id)
		}
	}
	ts.mu.Unlock()
	ts.onLate(m, late)
	ts.Down(ts.ctx, "silent for a lease", late...)
}

// missesTooMany reports whether so many nodes are silent that writes would not go on without them. The fault may then
// be this leader's, and a follower that hears them will ask to lead. They need no resync if it does so before they are down.
func (ts *Targets) missesTooMany(m *placement.Map) bool {
	silent := slices.Collect(maps.Values(ts.overdue(m)))
	return len(silent) >= lag.Several && len(ts.State.Summary().Members.Members) > 1 && !membersSuffice(m, slices.Concat(silent...))
}

func (ts *Targets) forgive(gap time.Duration) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for id, p := range ts.pulses {
		ts.pulses[id] = pulse{p.seen.Add(gap), p.Space}
	}
}

// Spaces returns each target's capacity and used space, as of its last heartbeat.
func (ts *Targets) Spaces() map[rfs.TargetID]state.Space {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	told := make(map[rfs.TargetID]state.Space, len(ts.pulses))
	for id, p := range ts.pulses {
		if p.Capacity > 0 {
			told[id] = p.Space
		}
	}
	return told
}

// refineEvery limits how often small changes of space are stored, because the replicas encode the map anew each time.
const refineEvery = 15 * time.Second

// recordSpace stores the space of targets in the map, where it has changed by more than 0.5 % of the capacity. That
// is enough for placement. People also read the figure of a nearly empty target, so it is less often corrected to 1 %
// of itself.
func (ts *Targets) recordSpace(now time.Time) {
	refine := now.Sub(ts.refined) >= refineEvery
	m, told := ts.State.Map(), ts.Spaces()
	op := &metapb.TargetSpace{}
	for i := range m.Targets {
		t := &m.Targets[i]
		s, ok := told[t.ID]
		d := max(s.Used-t.Used, t.Used-s.Used)
		if ok && (s.Capacity != t.Capacity || d > s.Capacity/200 || refine && d > s.Used/100) {
			op.Spaces = append(op.Spaces, &metapb.Space{Target: t.ID[:], Capacity: s.Capacity, Used: s.Used})
		}
	}
	if len(op.Spaces) > 0 {
		if refine {
			ts.refined = now
		}
		ts.Leader.Execute(ts.ctx, &metapb.Command{Op: &metapb.Command_TargetSpace{TargetSpace: op}})
	}
}

// noteFences records the last session end that each target has fenced, and reports whether anything changed. The
// targets of one daemon may learn of a session's end at different times.
func (ts *Targets) noteFences(h *metapb.Heartbeat) (news bool) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); !t.GetFailed() && ts.fences[id] != h.GetEndedSince() {
			ts.fences[id], news = h.GetEndedSince(), true
		}
	}
	return news
}

// Fenced reports whether all targets that are up refuse all sessions that have ended.
func (ts *Targets) Fenced() bool {
	now := ts.State.Summary()
	return ts.fencedBelow(now.Map, now.FenceBelow)
}

// fencedBelow reports whether all targets that are up refuse the sessions whose ends have numbers below ended.
func (ts *Targets) fencedBelow(m *placement.Map, ended uint32) bool {
	if !ts.isFirst() { // the group ends a dead client's session only once they do
		return true
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return !slices.ContainsFunc(m.Targets, func(t placement.Target) bool { return t.State == placement.Up && ts.fences[t.ID] < ended })
}
