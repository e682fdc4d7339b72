package keeper

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/internal/keptmap"
	"rfs/internal/tenure"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// rolledBackKey is the record of a service that has found itself put back. It stops each later leader, whose own
// commands would otherwise take the index past that of the targets. Its value is the id of the last recovery, so the
// next one ends it.
const rolledBackKey = "cluster/rolled-back"

// A rollbackGuard stops a leader whose state lacks commands that a target has seen applied (tenure.Position).
type rollbackGuard struct {
	*term
	began    tenure.Position
	raftTerm uint64
	recovery rfs.UUID // the last one; zero if there was none
	found    bool     // an earlier leader has stored rolledBackKey
	err      error    // of reading the state

	witnesses map[rfs.TargetID][tenure.MarkSize]byte // the targets that have served under earlier leaders
	reported  atomic.Bool                            // one of them has shown its record
}

// newRollbackGuard needs a state with all commands of earlier leaders, and none of this leader's clients.
func newRollbackGuard(t *term) *rollbackGuard {
	id, now := rfs.NewUUID(), t.State.Summary()
	g := &rollbackGuard{term: t, raftTerm: now.Term}
	g.began = tenure.Position{Leader: binary.BigEndian.Uint32(id[:]), Index: now.Index}
	if t.isFirst() && now.Map.Has(withRecords) {
		g.err = g.load()
	}
	return g
}

func (g *rollbackGuard) load() (err error) {
	gaps, noGaps := keptmap.StoredGaps(g.State)
	if g.began.Recoveries = keptmap.Recoveries(gaps); len(gaps) > 0 {
		g.recovery = gaps[len(gaps)-1].ID
	}
	found, noRecord := keptmap.ReadRecord(g.State, rolledBackKey)
	g.found = noGaps == nil && string(found) == g.recovery.String()
	g.witnesses, err = g.State.TargetMarks()
	return cmp.Or(noGaps, noRecord, err)
}

// position returns the position for a verdict.
func (g *rollbackGuard) position() tenure.Position {
	p, now := g.began, g.State.Summary()
	if !now.Map.Has(withPositions) {
		return tenure.Position{}
	}
	if now.Term == g.raftTerm { // otherwise the index is a successor's
		p.Index = now.Index
	}
	return p
}

func (g *rollbackGuard) lacks(heard tenure.Position) bool {
	if p := g.position(); p != (tenure.Position{}) {
		return p.Lacks(heard, g.began.Index)
	}
	return tenure.Position{Recoveries: g.began.Recoveries}.Lacks(heard, 0) // it may be put back to before an upgrade
}

// afterReport holds a chore back that lets files expire, since an old state may lack the extensions of their times.
func (g *rollbackGuard) afterReport(pass func() rest) func() rest {
	isAwaited := func(t placement.Target) bool {
		_, is := g.witnesses[t.ID]
		return is && !t.Lost
	}
	return func() rest {
		if !g.reported.Load() && slices.ContainsFunc(g.State.Map().Targets, isAwaited) {
			return idle
		}
		return pass()
	}
}

// check returns an error unless the leader may answer the report of a target.
func (g *rollbackGuard) check(id rfs.TargetID, p *tenure.Proof) error {
	if g.err != nil {
		return g.err
	}
	if !g.found && !g.lacks(p.Heard) {
		if _, is := g.witnesses[id]; is && p.Number != 0 {
			g.reported.Store(true)
		}
		return nil
	}
	why := fmt.Errorf("target %s has seen command %d applied, which this store lacks", p.Name, p.Heard.Index)
	// A leader that has been replaced unawares lacks commands, too. It cannot commit one.
	barrier := &metapb.Command{Op: &metapb.Command_TargetSpace{TargetSpace: &metapb.TargetSpace{}}}
	if !g.found && g.execute(barrier) == nil && g.State.Summary().Term == g.raftTerm {
		record := &metapb.Record{Key: []byte(rolledBackKey), Value: []byte(g.recovery.String())}
		if err := g.execute(&metapb.Command{Op: &metapb.Command_Record{Record: record}}); err != nil {
			g.Log.Warn("the rollback of the metadata is not recorded", "err", err)
		}
		g.RolledBack(why)
	}
	return fmt.Errorf("%w: %w", why, rfs.ErrUnavailable)
}
