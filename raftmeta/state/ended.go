package state

import (
	"encoding/binary"
	"slices"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// maxSpelledOut bounds the session numbers that a daemon is told one by one after it has fallen behind. They take
// about 1 MB.
const maxSpelledOut = 1 << 18

// SessionOwner returns the nonce of the client that opened a session, or 0 if the session has ended, and whether the
// session has begun at all.
func (ss *sessions) SessionOwner(id rfs.SessionID) (nonce uint64, begun bool) {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	if l := ss.live[id]; l != nil {
		return l.nonce, true
	}
	return 0, uint32(id) < ss.cluster.counters.NextSession
}

// maxOwners bounds the answer to ListOwners. The mounts of a large job begin together, and a target learns of them
// with a few queries.
const maxOwners = 1024

func (ss *sessions) listOwners(op *metapb.ListOwners) *metapb.Response {
	rep := new(metapb.Response)
	for id := rfs.SessionID(op.GetFirst()); len(rep.Owners) < maxOwners; id++ {
		nonce, begun := ss.SessionOwner(id)
		if !begun {
			break
		}
		rep.Owners = append(rep.Owners, nonce)
	}
	return rep
}

// tellEnded adds to rep the sessions that have ended since the daemon's cursor. The state lists only the last
// maxEnded, so a daemon that is further behind gets the list of live sessions instead. mu is held.
func (ss *sessions) tellEnded(h *metapb.Heartbeat, rep *metapb.HeartbeatReply) {
	since, next := h.GetEndedSince(), ss.cluster.counters.nextEnded
	first := ss.firstEnded()
	rep.EndedCursor = next
	behind := max(since, 1) < first
	switch {
	case (behind || since > next) && h.GetTakesOpen(): // a cursor from the future belongs to a state that was lost
		rep.EndedBelow = ss.cluster.counters.NextSession
		for id := range ss.live {
			rep.Open = append(rep.Open, uint32(id))
		}
		slices.Sort(rep.Open)
	case behind && since > 0 && ss.cluster.counters.NextSession <= maxSpelledOut: // the daemon is older than version 3
		for id := uint32(1); id < ss.cluster.counters.NextSession; id++ {
			if ss.live[rfs.SessionID(id)] == nil {
				rep.Ended = append(rep.Ended, id)
			}
		}
	default:
		for n := max(since, first); n < next; n++ {
			rep.Ended = append(rep.Ended, uint32(ss.ended[n]))
		}
	}
}

// firstEnded returns the sequence number of the oldest end that the state lists. mu is held.
func (ss *sessions) firstEnded() uint32 { return ss.cluster.counters.nextEnded - uint32(len(ss.ended)) }

// HeartbeatReply returns the answer to a daemon's heartbeat.
func (ss *sessions) HeartbeatReply(h *metapb.Heartbeat, lease time.Duration) *metapb.HeartbeatReply {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	rep := &metapb.HeartbeatReply{MapEpoch: uint32(ss.cluster.cmap.Epoch), Lease: int64(lease)}
	ss.tellEnded(h, rep)
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); !t.GetFailed() && !ss.cluster.cmap.IsUp(id) {
			rep.Down = append(rep.Down, id[:])
		}
	}
	return rep
}

// OrphanTrim is a truncation whose session ended before it was done.
type OrphanTrim struct {
	Inode, Object rfs.InodeID
	Tag           rfs.Tag
	Size          int64
	End           int64 // attr.Trim.End
	Layout        rfs.Layout
}

// OrphanTrims returns up to most unfinished truncations whose sessions have ended. It omits those that the cleaner has
// swept.
func (ss *sessions) OrphanTrims(most int) (out []OrphanTrim, err error) {
	v := ss.View()
	defer v.Close()
	err = v.scan(keyOf(v.half, kTrim), nil, func(k, val []byte) (bool, error) {
		t, err := decodeTruncation(val)
		if err != nil {
			return false, err
		}
		if !ss.HasSession(t.session) {
			n, err := v.anyNode(inoAt(k))
			if n == nil || err != nil {
				return true, err
			}
			out = append(out, OrphanTrim{
				Inode: n.Inode, Object: n.Object(), Size: t.size, End: t.end, Layout: t.layout,
				Tag: rfs.Tag{HLC: binary.BigEndian.Uint64(k[8:]), Session: sessionAt(k[16:]), Seq: binary.BigEndian.Uint32(k[20:])},
			})
		}
		return len(out) < most, nil
	})
	return out, err
}
