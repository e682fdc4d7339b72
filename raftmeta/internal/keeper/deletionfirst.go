package keeper

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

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
