package keeper

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	"rfs"
	"rfs/internal/keptmap"
	"rfs/internal/tenure"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// rolledBackKey is the record of a service that has found itself put back. It stops each later leader, whose own
// commands would otherwise take the index past that of the targets. Its value is Position.Recoveries in decimal, so
// the next recovery ends it.
const rolledBackKey = "cluster/rolled-back"

// A rollbackGuard stops a leader whose state lacks commands that a target has seen applied (tenure.Position).
type rollbackGuard struct {
	*term
	began   tenure.Position
	found   bool        // an earlier leader has stored rolledBackKey
	err     error       // of reading the state
	awaited atomic.Bool // targets could reveal a rollback, and none has reported yet
}

// newRollbackGuard needs a state with all commands of earlier leaders, and none of this leader's clients.
func newRollbackGuard(t *term) *rollbackGuard {
	id := rfs.NewUUID()
	g := &rollbackGuard{term: t}
	g.began = tenure.Position{Leader: binary.BigEndian.Uint32(id[:]), Index: t.State.Summary().Index}
	if t.isFirst() && t.State.Version() >= placement.Version5 {
		g.err = g.load()
	}
	return g
}

func (g *rollbackGuard) load() error {
	gaps, noGaps := keptmap.StoredGaps(g.State)
	found, noRecord := keptmap.ReadRecord(g.State, rolledBackKey)
	marks, noMarks := g.State.TargetMarks()
	g.began.Recoveries = keptmap.Recoveries(gaps)
	g.found = noGaps == nil && string(found) == strconv.Itoa(g.began.Recoveries)
	g.awaited.Store(slices.ContainsFunc(g.State.Map().Targets, func(t placement.Target) bool {
		_, has := marks[t.ID]
		return has
	}))
	return cmp.Or(noGaps, noRecord, noMarks)
}

func (g *rollbackGuard) position() (p tenure.Position) {
	if now := g.State.Summary(); now.Map.Has(placement.Version9) {
		p = g.began
		p.Index = now.Index
	}
	return p
}

// afterReport holds a chore back that lets files expire. An old state may lack the extensions of their times.
func (g *rollbackGuard) afterReport(pass func() rest) func() rest {
	return func() rest {
		if g.awaited.Load() {
			return idle
		}
		return pass()
	}
}

// check returns an error unless the leader may answer a report.
func (g *rollbackGuard) check(p *tenure.Proof) error {
	if g.err != nil || !g.found && !g.position().Lacks(p.Heard, g.began.Index) {
		return g.err
	}
	why := fmt.Errorf("target %s has seen command %d applied, which this store lacks", p.Name, p.Heard.Index)
	// A leader that has been replaced unawares lacks commands, too. It cannot commit one.
	barrier := &metapb.Command{Op: &metapb.Command_TargetSpace{TargetSpace: &metapb.TargetSpace{}}}
	if !g.found && g.execute(barrier) == nil && g.ctx.Err() == nil {
		record := &metapb.Record{Key: []byte(rolledBackKey), Value: []byte(strconv.Itoa(g.began.Recoveries))}
		if err := g.execute(&metapb.Command{Op: &metapb.Command_Record{Record: record}}); err != nil {
			g.Log.Warn("the rollback of the metadata is not recorded", "err", err)
		}
		g.RolledBack(why)
	}
	return fmt.Errorf("%w: %w", why, rfs.ErrUnavailable)
}
