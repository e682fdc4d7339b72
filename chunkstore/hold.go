package chunkstore

import (
	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/base/pause"
)

// With Options.Hold a superseded version is not condemned at once. After a power failure, its successor may be missing
// on the targets that had not flushed it. If the other targets had already dropped the old version, neither version
// would have enough shards. So each target holds the old version until the server knows that the successor is durable
// on all targets:
//
//	complete Full version     the version below it is invisible, and held
//	Held returns a mark       then the server has the peers flush
//	Release(mark)             the version is condemned: the next Sync frees it
//
// If the successor is dropped before the Release, because too few targets have it, the held version becomes visible
// again.

// A heldVersion is the extent of a held version, its slot, and a number that Release compares with its mark.
type heldVersion struct {
	ext  space.Extent
	pool rfs.PoolID
	slot rfs.SlotID
	n    uint64
}

// Crowded signals when more than maxHeld versions are held, or more than 1/maxHeldPart of the capacity.
const (
	maxHeld     = 1 << 18
	maxHeldPart = 16
)

// holdVersion keeps a superseded version. The caller holds the barrier.
func (s *Store) holdVersion(d drop, r record) {
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	s.holds++
	s.held[d.key] = heldVersion{d.ext, r.pool(), r.slot(), s.holds}
	s.heldBytes += d.ext.Size()
	if len(s.held) > maxHeld || s.heldBytes > s.capacity/maxHeldPart {
		pause.Signal(s.crowded)
	}
}

// forgetHeld removes a version from the held set without freeing it, and reports whether it was held.
func (s *Store) forgetHeld(key rfs.ShardKey, r record) bool {
	k := versionKey(key, r.tag(), r.kind())
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	h, ok := s.held[k]
	if ok {
		delete(s.held, k)
		s.heldBytes -= h.ext.Size()
	}
	return ok
}

func (s *Store) isHeld(key rfs.ShardKey, r record) bool {
	k := versionKey(key, r.tag(), r.kind())
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	_, ok := s.held[k]
	return ok
}

// awaitsDrop reports whether a superseded version is still in the index. The caller holds the barrier.
func (s *Store) awaitsDrop(key rfs.ShardKey, r record) bool {
	return s.isHeld(key, r) || s.isCondemned(key, r.tag(), r.kind())
}

// Held returns a mark that covers all versions held so far, to be passed to Release. It also reports whether there are
// any.
func (s *Store) Held() (mark uint64, any bool) {
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	return s.holds, len(s.held) > 0
}

// Crowded returns a channel that is signalled when held versions occupy much space, or have made a Put run out of
// space. The caller should then call Release soon.
func (s *Store) Crowded() <-chan struct{} { return s.crowded }

// Release condemns the versions that were held when Held returned the mark. The next Sync frees their space.
func (s *Store) Release(mark uint64) {
	s.ReleaseExcept(mark, func(rfs.PoolID, rfs.SlotID) bool { return false })
}

// ReleaseExcept is Release, but goes on holding the versions of the slots for which keep returns true. The store is
// locked while keep runs.
func (s *Store) ReleaseExcept(mark uint64, keep func(rfs.PoolID, rfs.SlotID) bool) {
	s.barrier.Lock()
	defer s.barrier.Unlock()
	var ripe []drop
	s.dropMu.Lock()
	for key, h := range s.held {
		if h.n <= mark && !keep(h.pool, h.slot) {
			ripe = append(ripe, drop{h.ext, key})
			delete(s.held, key)
			s.heldBytes -= h.ext.Size()
		}
	}
	s.dropMu.Unlock()
	s.queueDrops(ripe...)
}
