package server

import (
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/internal/reclaim"
	"rfs/transport/wire"
)

// releaseEvery is how often a target asks its peers whether they have flushed.
const releaseEvery = 5 * time.Second

// releaser frees the target's superseded versions until the server is closed. An old version must stay until its
// successor can survive a power failure. That is the case once every live member has flushed after the successor
// became complete. Members that are down are not waited for, as long as k others have the successor. The releaser also
// keeps the quarantine within its limit.
func (s *Server) releaser(t *target) {
	for {
		flags := uint8(wire.FlagLater)
		select {
		case <-time.After(releaseEvery):
		case <-t.store.Crowded():
			flags = 0
		case <-s.ctx.Done():
			return
		}
		if t.outOfService(time.Now()) != "" {
			continue
		}
		t.reclaim.Yield()
		if err := s.release(t, flags); err != nil {
			s.log.Debug("peer has not flushed", "target", t.name, "err", err)
		}
	}
}

// release makes the peers of t flush, and then frees the superseded versions for which that is proof enough.
func (s *Server) release(t *target, flags uint8) error {
	mark, some := t.store.Held()
	if !some {
		return nil
	}
	m := s.cmap.Load()
	peers := peersOf(m, t.id)
	ids := slices.Collect(maps.Keys(peers))
	if err := parallel.For(len(ids), len(ids), func(i int) error { return s.host.Flush(s.ctx, m, ids[i], flags) }); err != nil {
		return err
	}
	return t.reclaim.Free(reclaim.Superseded{Mark: mark, Map: m, Flushed: peers})
}

// peersOf returns the live targets of t's slots, without t.
func peersOf(m *placement.Map, t rfs.TargetID) map[rfs.TargetID]bool {
	var slots []placement.Slot
	for sl := range peer.All(m) {
		if sl.Names(t) {
			slots = append(slots, *sl.Slot)
		}
	}
	peers := placement.MembersOf(slots)
	maps.DeleteFunc(peers, func(id rfs.TargetID, _ bool) bool { return id == t || !m.IsUp(id) })
	return peers
}
