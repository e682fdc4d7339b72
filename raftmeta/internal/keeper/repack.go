package keeper

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// Packs of small files (attr.Place) that are under half full are rewritten, so that the files that remain do not keep
// the space of those that were removed. state/internal/objects/pack.go draws the steps. An attempt that fails, or whose
// leader is gone, is begun again after Config.PackRest.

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
	if now := t.State.Summary(); now.Sparse == 0 || !now.Map.Has(withPacks) {
		return idle
	}
	if t.lags() {
		return idle
	}
	began := time.Now()
	packs, err := t.State.SparsePacks(began.Add(-t.PackRest).UnixNano(), repackBatch)
	if err != nil {
		t.Log.Error("packs not read", "err", err)
	}
	return goOnIf(t.repackAll(slices.Collect(slices.Chunk(packs, 1))) == repackBatch).after(began)
}

// lags reports whether rewrites must wait for a replica. That may become the only survivor, and has the old places.
func (t *term) lags() bool { return t.Lags != nil && t.Lags() }

// A rewrite has the files of one new pack, by their old packs. These lie in one slot. The record of the first has the
// attempt, so no other rewrite may begin with that pack.
type rewrite = []state.SparsePack

// repackAll returns how many rewrites have succeeded. Neighbours that read the same pack run one after the other.
func (t *term) repackAll(all []rewrite) int {
	var chains [][]rewrite
	for i, r := range all {
		if i == 0 || all[i-1][len(all[i-1])-1].Pack != r[0].Pack {
			chains = append(chains, nil)
		}
		chains[len(chains)-1] = append(chains[len(chains)-1], r)
	}
	var done atomic.Int64
	_ = parallel.Each(chains, repackParallel, func(chain []rewrite) error {
		for _, r := range chain {
			if err := t.repack(r); err != nil {
				t.Log.Debug("pack not rewritten yet", "pack", r[0].Pack, "err", err)
			} else {
				done.Add(1)
			}
		}
		return nil
	})
	return int(done.Load())
}

// releasePacks frees some of the old packs that were kept for backups. It reports whether it has.
func (t *term) releasePacks() bool {
	if t.State.Version() < withKeptPacks {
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

// requestsFor returns the command and the REPACK of a rewrite, and the size of the new pack.
func requestsFor(r rewrite) (op *metapb.Repack, q wire.Repack, size int64) {
	op = &metapb.Repack{Pack: uint64(r[0].Pack)}
	for i, p := range r {
		for j, f := range p.Files {
			moved := &metapb.Moved{Inode: uint64(f.Inode), From: f.Off, To: size}
			if op.Files, size = append(op.Files, moved), size+f.Size; i > 0 {
				moved.Pack = uint64(p.Pack)
			}
			if j > 0 && p.Files[j-1].Off+p.Files[j-1].Size == f.Off {
				q.Parts[len(q.Parts)-1].Len += uint32(f.Size)
				continue
			}
			if q.Parts = append(q.Parts, wire.PackPart{Off: uint32(f.Off), Len: uint32(f.Size)}); len(r) > 1 {
				q.From = append(q.From, p.Pack)
			}
		}
	}
	return op, q, size
}

func (t *term) repack(r rewrite) error {
	p := &r[0]
	op, q, size := requestsFor(r)
	rep := t.Leader.Execute(t.ctx, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
	if err := errorOf(rep); err != nil {
		return err
	}
	op.Next = uint64(rep.GetOffset())
	q.Next = rfs.InodeID(op.Next)
	if err := t.copyPack(p, &q); err != nil {
		if errors.Is(err, rfs.ErrNoSpace) { // the other members have stored their shards, perhaps in the reserve
			op.Files = nil
			_ = t.execute(&metapb.Command{Op: &metapb.Command_Repack{Repack: op}}) // or the next attempt deletes them
		}
		return err
	}
	for {
		rep := t.Leader.RecallAndExecute(t.ctx, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
		if !rep.GetPending() || t.ctx.Err() != nil {
			t.Log.Debug("pack rewritten", "pack", p.Pack, "next", q.Next, "files", len(op.Files), "bytes", size, "status", rep.GetStatus())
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
	named := p.Pack
	if len(q.From) > 0 {
		named = q.Next
	}
	if q.Common, err = toLeader(m, pool, sl, named, 0, 0); err == nil {
		_, err = t.call(m, q.Target, wire.OpRepack, wire.AppendRepack(nil, q))
	}
	if err != nil {
		return err
	}
	// The old pack goes next, so the new one must be as durable as after an fsync.
	_, now, err := t.newestMap().Slot(p.Layout, 0)
	if err == nil && (!m.CanSync(pool, sl) || now.Epoch != sl.Epoch) {
		err = fmt.Errorf("a member of slot %d is away, or has restarted: %w", sl.ID, rfs.ErrUnavailable)
	}
	return err
}
