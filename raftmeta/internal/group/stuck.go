package group

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"rfs/raftmeta/attr"
)

// This file finds the replicas that cannot follow their leader.

var errDiverged = errors.New("it has diverged")

// contradicts reports whether the leader's message shows that some replica has lost entries. This one then stops.
func (g *Group) contradicts(m *raftpb.Message) bool {
	if m.GetTerm() < g.rlog.hard.GetTerm() {
		return false
	}
	switch {
	case m.GetType() == raftpb.MsgHeartbeat && m.GetCommit() > g.rlog.last:
		// The store and its witness were put back to an older copy.
		g.witness.change(func(t *testimony) { t.Unsure = true })
		g.fail(g.rlog.damaged("the replica has an old store: it acknowledged entry %d, and has %d",
			m.GetCommit(), g.rlog.last))
	case m.GetType() == raftpb.MsgApp && g.hasDiverged(m):
		// This is no damage. The store may have the only copy of these entries, so an admin must choose.
		g.fail(fmt.Errorf("%w: it has committed entries up to %d that replica %d, which leads, has lost; "+
			"to go on from this store, stop all replicas and type `rfsd cluster recover%s` here; to give it up, %s",
			errDiverged, g.rlog.hard.GetCommit(), m.GetFrom(), attr.GroupFlag(g.cfg.Number), replaceStore))
	default:
		return false
	}
	return true
}

// RolledBack stops a leader whose whole group has lost applied entries. It does not wait.
func (g *Group) RolledBack(why error) {
	g.post(func() {
		g.fail(fmt.Errorf("%w: the metadata was put back to an older state, or has lost flushed writes: %w; "+
			"put the newer store back, or stop all replicas and type `rfsd cluster recover` on the one with the highest index",
			errDiverged, why))
	})
}

// hasDiverged reports whether an append has another entry than this replica has committed. It compares the last such
// entry, since logs that agree on an entry agree on all before it.
func (g *Group) hasDiverged(m *raftpb.Message) bool {
	index, term := min(g.rlog.hard.GetCommit(), m.GetIndex()+uint64(len(m.Entries))), m.GetLogTerm()
	if index < m.GetIndex() {
		return false
	}
	if index > m.GetIndex() {
		term = m.Entries[index-m.GetIndex()-1].GetTerm()
	}
	own, err := g.rlog.Term(index)
	return err == nil && own != term
}

// A stall counts the ticks for which a follower has not been level with the leader, and has acknowledged nothing.
type stall struct {
	match uint64
	ticks int
}

const (
	stallTicks = 30 * electionTicks
	// stateStuck replaces Raft's word in Progress.state after that time.
	stateStuck = "StateStuck"
)

// watchFollowers is called at each tick.
func (g *Group) watchFollowers() {
	if !g.leading {
		clear(g.stalls)
		return
	}
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		s := g.stalls[id]
		if s.ticks++; p.Match != s.match || p.Match == g.rlog.last {
			s = stall{match: p.Match}
		}
		g.stalls[id] = s
	})
}

// stateOf returns Progress.state for a follower. A snapshot may take long, and has its own timeouts.
func (g *Group) stateOf(id uint64, p tracker.Progress) string {
	if g.stalls[id].ticks >= stallTicks && p.State != tracker.StateSnapshot {
		return stateStuck
	}
	return p.State.String()
}
