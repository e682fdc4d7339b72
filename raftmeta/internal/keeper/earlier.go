package keeper

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withRelays          = placement.Version2 // each target gets a DELETE for each inode; see also firstCursors
	withEndLists        = placement.Version2 // a target is asked for the end of one file at a time
	withMissingEnds     = placement.Version2 // a recovered size ignores the bytes on targets that are down
	withRebuilds        = placement.Version2 // the leader plans no moves, to rebuild or to balance
	withPacks           = placement.Version2 // there are no packs to rewrite
	withRecoveredClocks = placement.Version3 // a recovered size comes without the clock of the dead writer's tags
	withSettledWrites   = placement.Version4 // the targets settle a dead client's writes in their own time
	withRecords         = placement.Version5 // the state has no record of recoveries
	withSparedSnapshots = placement.Version7 // no snapshot is spared, and a removal records no reason
	withSavedScans      = placement.Version8 // a new leader begins the scan of a purge again
	withScrubReviews    = placement.Version9 // the census does not ask what the scrubs could not repair
	withKeptPacks       = placement.Version9 // no pack is kept for a backup
	withSqueezing       = placement.Version9 // only sparse packs are rewritten
	withPositions       = placement.Version9 // a verdict does not tell the leader's position in the log
	withStoredMarks     = placement.Version9 // the marks of the targets are only in the leader's memory
)

const (
	// firstBatch is the number of inodes in a batch of deletions before withRelays.
	firstBatch = 256
	// firstParallel is how many DELETEs are under way to a target, and firstRate how many it gets per second.
	firstParallel, firstRate = 8, 1000
	// firstSizes is how many files are asked for at a time from targets of release 0.1, which need one request for each.
	firstSizes = 8
)

// withoutRelay is like relay for a single target.
func (d *deleter) withoutRelay(m *placement.Map, ids []rfs.TargetID, b *removedFiles) ([]rfs.TargetID, error) {
	if err := errors.Join(d.deleteSingly(m, ids[0], b), d.sync(m, ids[0])); err != nil {
		return nil, err
	}
	return ids, nil
}

// deleteSingly has a target of release 0.1 delete the files of its pools, one by one.
func (d *deleter) deleteSingly(m *placement.Map, id rfs.TargetID, b *removedFiles) error {
	began := time.Now()
	pools := map[rfs.PoolID]bool{}
	for i := range m.Pools {
		pools[m.Pools[i].ID] = slices.ContainsFunc(m.Pools[i].Slots, func(s placement.Slot) bool { return s.Names(id) })
	}
	mine := slices.DeleteFunc(slices.Clone(b.files), func(f state.Purge) bool { return !pools[f.Layout.Pool] })
	err := parallel.Each(mine, firstParallel, func(f state.Purge) error {
		_, err := d.call(m, id, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: id, Key: rfs.ShardKey{Inode: f.Inode}, Pool: f.Layout.Pool}))
		return err
	})
	pause.For(d.ctx, time.Duration(len(mine))*time.Second/time.Duration(cmp.Or(d.CleanRate, firstRate))-time.Since(began))
	return err
}

// firstCursors holds the targets' cursors in a cluster of version 1. There the state does not rewind the cursor of a
// target that registers again, although that target may have forgotten its deletions, and may copy shards back from a
// target that still has them. So the leader keeps the cursors in memory, and stores only the lowest, for all targets.
type firstCursors map[rfs.TargetID]firstCursor

// A firstCursor is valid only while its target stays up, that is, while Target.Since equals since.
type firstCursor struct {
	at    uint64
	since rfs.Epoch
}

// now returns the cursors of all targets. Those that are not known begin at the lowest one stored.
func (f firstCursors) now(m *placement.Map, stored map[rfs.TargetID]state.PurgeCursor) map[rfs.TargetID]state.PurgeCursor {
	low := lowest(stored)
	now := make(map[rfs.TargetID]state.PurgeCursor, len(stored))
	for id, c := range stored {
		c.At = low
		if t, known := m.Target(id), f[id]; t != nil && t.Since == known.since {
			c.At = max(low, known.at)
		}
		now[id] = c
	}
	return now
}

// toStore returns the cursors to write to the state, or nil if the stored ones are up to date.
func (f firstCursors) toStore(m *placement.Map, stored map[rfs.TargetID]state.PurgeCursor) (cs []*metapb.Cursor) {
	low := lowest(f.now(m, stored))
	if low <= lowest(stored) {
		return nil
	}
	for id, c := range stored {
		cs = append(cs, &metapb.Cursor{Target: id[:], Seq: low, Returns: c.Returns})
	}
	return cs
}

func lowest(cs map[rfs.TargetID]state.PurgeCursor) uint64 {
	low, first := uint64(0), true
	for _, c := range cs {
		if first || c.At < low {
			low, first = c.At, false
		}
	}
	return low
}

// askEndsSingly is the rest of askEnds before withEndLists. It calls note with each answer.
func (s *Sizes) askEndsSingly(layout rfs.Layout, inodes []rfs.InodeID, req wire.Extent, note func(rfs.InodeID, int64)) error {
	return parallel.Each(inodes, firstSizes, func(ino rfs.InodeID) error {
		return s.each(layout.Pool, allSlots, func(m *placement.Map, id rfs.TargetID) error {
			one := req
			one.Target, one.Key.Inode = id, ino
			end, err := s.askExtent(m, one)
			note(ino, end)
			return err
		})
	})
}
