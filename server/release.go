package server

import (
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/server/internal/chore"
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
		if mark, some := t.store.Held(); some {
			m := s.cmap.Load()
			if peers := peersOf(m, t.id); s.syncPeers(m, t, slices.Collect(maps.Keys(peers)), flags) {
				_ = t.reclaim.Free(reclaim.Superseded{Mark: mark, Map: m, Flushed: peers}) // it leaves what is unproven
			}
		}
	}
}

// syncPeers makes peers of t flush, and reports whether all of them did.
func (s *Server) syncPeers(m *placement.Map, t *target, peers []rfs.TargetID, flags uint8) bool {
	return parallel.For(len(peers), len(peers), func(i int) error {
		hdr := wire.AppendCommon(nil, &wire.Common{Target: peers[i], Flags: flags})
		_, err := s.host.CallFor(s.ctx, 4*chore.CallTimeout, m, peers[i], wire.OpSync, hdr, nil, nil)
		if err != nil {
			s.log.Debug("peer has not flushed", "target", t.name, "peer", peers[i], "err", err)
		}
		return err
	}) == nil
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
