package state

import (
	"slices"

	"rfs"
	"rfs/raftmeta/metapb"
)

// maxSpelledOut bounds the session numbers that a daemon is told one by one after it has fallen behind. They take about 1 MB.
const maxSpelledOut = 1 << 18

// SessionOwner returns the nonce of the client that opened a session, or 0 if the session has ended, and whether the session has begun at all.
func (s *Machine) SessionOwner(id rfs.SessionID) (nonce uint64, begun bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if l := s.sessions[id]; l != nil {
		return l.nonce, true
	}
	return 0, uint32(id) < s.counters.NextSession
}

// maxOwners bounds the answer to ListOwners. The mounts of a large job begin together, and a target learns of them with a few queries.
const maxOwners = 1024

func (s *Machine) listOwners(op *metapb.ListOwners) *metapb.Response {
	rep := new(metapb.Response)
	for id := rfs.SessionID(op.GetFirst()); len(rep.Owners) < maxOwners; id++ {
		nonce, begun := s.SessionOwner(id)
		if !begun {
			break
		}
		rep.Owners = append(rep.Owners, nonce)
	}
	return rep
}

// tellEnded puts all sessions into rep that have ended since the daemon's cursor. The state lists only the last maxEnded, so a daemon that
// is further behind hears which sessions have not ended. mu is held.
func (s *Machine) tellEnded(h *metapb.Heartbeat, rep *metapb.HeartbeatReply) {
	since, next := h.GetEndedSince(), s.counters.nextEnded
	first := max(next, maxEnded+1) - maxEnded
	rep.EndedCursor = next
	behind := max(since, 1) < first
	switch {
	case (behind || since > next) && h.GetTakesOpen(): // a cursor from the future is of a state that was lost
		rep.EndedBelow = s.counters.NextSession
		for id := range s.sessions {
			rep.Open = append(rep.Open, uint32(id))
		}
		slices.Sort(rep.Open)
	case behind && since > 0 && s.counters.NextSession <= maxSpelledOut: // the daemon is older than version 3
		for id := uint32(1); id < s.counters.NextSession; id++ {
			if s.sessions[rfs.SessionID(id)] == nil {
				rep.Ended = append(rep.Ended, id)
			}
		}
	default:
		for n := max(since, first); n < next; n++ {
			rep.Ended = append(rep.Ended, uint32(s.ended[n]))
		}
	}
}
