package keeper

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// firstCursors has the cursors of targets in a cluster of the first version. There the state leaves the cursor of a target as it is when
// the target is registered again, though that may have forgotten what it was told, and take shards back from a target that has not
// deleted them yet. So the leader keeps the cursors itself, and the state gets only the lowest, as that of all targets.
type firstCursors map[rfs.TargetID]firstCursor

// A firstCursor is valid while its target stays up since that epoch.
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

// toStore returns the cursors that the state should have, if it does not have them.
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
