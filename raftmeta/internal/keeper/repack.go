package keeper

import (
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// Packs of small files (attr.Place) that are under half full are rewritten, so that the files that remain do not keep
// the space of those that were removed. state/pack.go draws the steps. An attempt that fails, or whose leader is gone,
// is begun again after Config.PackRest.

const (
	// repackBatch is how many packs a pass reads from the state, and repackParallel how many of them it rewrites at a
	// time.
	repackBatch, repackParallel = 64, 4
	// repackTime is how long the targets may take for a pack. It is long because they throttle this work.
	repackTime = time.Minute
)

func (t *term) repackSparse() rest {
	if t.releasePacks() {
		return goOnIf(true)
	}
	if now := t.State.Summary(); now.Sparse == 0 || !now.Map.Has(placement.Version2) {
		return idle
	}
	if t.Lags != nil && t.Lags() { // that replica may become the only survivor, and has the old places
		return idle
	}
	began := time.Now()
	packs, err := t.State.SparsePacks(began.Add(-t.PackRest).UnixNano(), repackBatch)
	if err != nil {
		t.Log.Error("packs not read", "err", err)
	}
	failed := parallel.Each(packs, repackParallel, func(p state.SparsePack) error {
		err := t.repack(&p)
		if err != nil {
			t.Log.Debug("pack not rewritten yet", "pack", p.Pack, "err", err)
		}
		return err
	})
	return goOnIf(len(packs) == repackBatch && failed == nil).after(began)
}

// releasePacks frees some of the old packs that were kept for backups. It reports whether it has.
func (t *term) releasePacks() bool {
	if t.State.Version() < placement.Version9 {
		return false
	}
	passed := t.Now().Passed
	due, err := groupstate.Of(t.State).HasDuePacks(passed)
	if err != nil {
		t.Log.Error("kept packs not read", "err", err)
	}
	cmd := &grouppb.Command{Op: &grouppb.Command_ReleasePacks{ReleasePacks: passed}}
	return due && t.execute(cmd.Wrap()) == nil
}

func (t *term) repack(p *state.SparsePack) error {
	op := &metapb.Repack{Pack: uint64(p.Pack)}
	var q wire.Repack
	size := int64(0)
	for _, f := range p.Files {
		op.Files = append(op.Files, &metapb.Moved{Inode: uint64(f.Inode), From: f.Off, To: size})
		size += f.Size
		if n := len(q.Parts); n > 0 && int64(q.Parts[n-1].Off)+int64(q.Parts[n-1].Len) == f.Off {
			q.Parts[n-1].Len += uint32(f.Size)
			continue
		}
		q.Parts = append(q.Parts, wire.PackPart{Off: uint32(f.Off), Len: uint32(f.Size)})
	}
	rep := t.Leader.Execute(t.ctx, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
	if err := errorOf(rep); err != nil {
		return err
	}
	op.Next = uint64(rep.GetOffset())
	q.Next = rfs.InodeID(op.Next)
	if err := t.copyPack(p, &q); err != nil {
		return err
	}
	for {
		rep := t.Leader.RecallAndExecute(t.ctx, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
		if !rep.GetPending() || t.ctx.Err() != nil {
			t.Log.Debug("pack rewritten", "pack", p.Pack, "next", q.Next, "files", len(p.Files), "bytes", size, "status", rep.GetStatus())
			return errorOf(rep)
		}
	}
}

// copyPack asks the leader of the pack's slot to copy the remaining files into the new pack.
func (t *term) copyPack(p *state.SparsePack, q *wire.Repack) (err error) {
	m := t.State.Map()
	pool := m.Pool(p.Layout.Pool)
	if pool == nil {
		return fmt.Errorf("no file of the pack is in a pool: %w", rfs.ErrStale)
	}
	sl := &pool.Slots[pool.SlotOf(p.Layout, 0)]
	if q.Common, err = toLeader(m, pool, sl, p.Pack, 0, 0); err == nil {
		_, err = t.call(m, q.Target, wire.OpRepack, wire.AppendRepack(nil, q))
	}
	// The old pack goes next, so the new one must be as durable as after an fsync.
	if err == nil && (!m.CanSync(pool, sl) || t.newestMap().Pool(pool.ID).Slots[sl.ID].Epoch != sl.Epoch) {
		err = fmt.Errorf("a member of slot %d is away, or has restarted: %w", sl.ID, rfs.ErrUnavailable)
	}
	return err
}
