package server

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// A condition is one that a request must meet before a target carries it out.
type condition uint8

const (
	inSlot      condition = 1 << iota // it has the current epoch of its slot, and the target is a live member there
	toLeader                          // inSlot, and the target is the slot's leader
	liveSession                       // its client's session, and that of each other client whose bytes it has, has not ended
	takesWrites                       // the target is not taking the slot over from another one
	atIndex                           // it has a place in the queue of the index, for which admit waits
)

// admit checks a request in this order, and answers it if a check fails:
//
//	its header decodes, which the caller has tried     else BAD-REQUEST
//	inSlot                                             else STALE-EPOCH or UNAVAILABLE
//	atIndex                                            else CANCELLED
//	toLeader                                           else NOT-LEADER
//	liveSession                                        else SESSION-LOST
//	takesWrites                                        else UNAVAILABLE
//
// Map and sessions may change afterwards: a handler that changes shards goes on with beginChange.
func (s *Server) admit(ctx context.Context, q *request, malformed error, need condition) (sl slot, ok bool) {
	if malformed != nil {
		q.fail(wire.StatusBadRequest, malformed)
		return sl, false
	}
	st := wire.StatusOK
	if need&(inSlot|toLeader) != 0 {
		sl, st = s.locateNewest(ctx, &q.c)
	}
	if need&atIndex != 0 && st == wire.StatusOK {
		if !q.enterQueue(q.t.queues.index) {
			return sl, false
		}
		if need&inSlot != 0 { // the map may have changed meanwhile
			sl, st = s.locate(&q.c)
		}
	}
	return sl, q.answerUnmet(s.unmet(q, sl, st, need), sl, st)
}

// beginChange checks the conditions of admit again. If they are met, the caller stores its change and
// then calls endChange. A newer map, and the end of a session, wait for that.
func (s *Server) beginChange(q *request, need condition) bool {
	s.gate.RLock()
	sl, st := s.locate(&q.c)
	unmet := s.unmet(q, sl, st, need)
	if q.changing = true; unmet != 0 {
		q.endChange()
	}
	return q.answerUnmet(unmet, sl, st)
}

func (q *request) endChange() {
	if q.changing {
		q.changing = false
		q.s.gate.RUnlock()
	}
}

// unmet returns the first condition that a request does not meet, or 0. st is the status of locate.
func (s *Server) unmet(q *request, sl slot, st wire.Status, need condition) condition {
	switch {
	case st != wire.StatusOK:
		return inSlot
	case need&toLeader != 0 && sl.LeaderID() != q.c.Target:
		return toLeader
	case need&liveSession != 0 && q.c.Session != 0 && (s.ended.has(q.c.Session) || s.ended.hasAny(q.others)):
		return liveSession
	case need&takesWrites != 0 && q.t.resync.TakesOver(sl.Slot):
		return takesWrites
	}
	return 0
}

// answerUnmet refuses a request that does not meet a condition, and returns false. For 0 it returns true.
func (q *request) answerUnmet(unmet condition, sl slot, st wire.Status) (ok bool) {
	switch unmet {
	case 0:
		return true
	case inSlot:
		if st == wire.StatusStaleEpoch {
			q.reply(st, wire.AppendStaleEpoch(q.head[:0], sl.Epoch, sl.Map.Epoch))
			break
		}
		q.fail(st, fmt.Errorf("slot %d of pool %d, epoch %d: not on this target, or newer than its map of epoch %d", q.c.Slot, q.c.Pool, q.c.Epoch, sl.Map.Epoch))
	case toLeader:
		q.reply(wire.StatusNotLeader, wire.AppendNotLeader(q.head[:0], sl.LeaderID()))
	case liveSession:
		q.fail(wire.StatusSessionLost, fmt.Errorf("session %d: %w", q.c.Session, rfs.ErrSessionLost))
	case takesWrites:
		q.fail(wire.StatusUnavailable, errors.New("the target takes the slot over from another one, which may still serve readers"))
	}
	return false
}

// slot is the slot of a request, under one map.
type slot struct {
	peer.Slot
	pos int // of the target asked
}

// locate finds the slot of a request in the server's map, and checks the request's epoch and the target's place in it.
func (s *Server) locate(c *wire.Common) (sl slot, st wire.Status) {
	var found bool
	sl.Slot, found = peer.Find(s.cmap.Load(), c.Pool, c.Slot)
	switch {
	case !found:
		return sl, wire.StatusUnavailable
	case c.Epoch < sl.Epoch:
		return sl, wire.StatusStaleEpoch
	case c.Epoch > sl.Epoch:
		return sl, wire.StatusUnavailable
	}
	sl.pos = sl.Position(c.Target)
	if sl.pos < 0 || !sl.Map.IsUp(c.Target) {
		return sl, wire.StatusUnavailable
	}
	return sl, wire.StatusOK
}

// locateNewest is locate, but fetches the map first if the request has a newer epoch.
func (s *Server) locateNewest(ctx context.Context, c *wire.Common) (sl slot, st wire.Status) {
	sl, st = s.locate(c)
	if st == wire.StatusUnavailable && (sl.Pool == nil || c.Epoch > sl.Epoch) {
		s.refreshMap(ctx, sl.Map.Epoch+1)
		sl, st = s.locate(c)
	}
	return sl, st
}
