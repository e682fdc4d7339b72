package replica

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/metapb"
)

const (
	// holdUpAfter is how long a client may take to give back what was recalled from it, before the status names it. It first writes
	// what only it knows, which takes some time when much of that is dirty.
	holdUpAfter = 5 * time.Second
	maxHoldUps  = 20
)

// holdUps returns the clients that hold others up, the slowest first. names has those of all sessions.
func (l *lead) holdUps(names map[rfs.SessionID]string) []*metapb.HoldUp {
	of := map[rfs.SessionID]*metapb.HoldUp{}
	l.grants.step(func(core *grant.Leader) {
		for r, waited := range core.Unanswered {
			if waited < holdUpAfter {
				continue
			}
			h := cmp.Or(of[r.Holder], &metapb.HoldUp{Session: uint32(r.Holder), Client: names[r.Holder]})
			of[r.Holder] = h
			if h.Recalls++; int64(waited) > h.Waited {
				h.Inode, h.Waited = uint64(r.Object), int64(waited)
			}
		}
	})
	out := slices.SortedFunc(maps.Values(of), func(a, b *metapb.HoldUp) int { return cmp.Compare(b.Waited, a.Waited) })
	return out[:min(len(out), maxHoldUps)]
}
