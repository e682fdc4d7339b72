package server

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// A condition is a check that a request must pass before a target carries it out.
type condition uint8

const (
	// inSlot: the request has the current epoch of its slot, and the target is a live member of that slot.
	inSlot condition = 1 << iota
	// toLeader: like inSlot, and the target is also the slot's leader.
	toLeader
	// liveSession: the sessions of all clients whose bytes the request carries are still open.
	liveSession
	// takesWrites: the target is not in the middle of taking the slot over from another target. For a client, the slot
	// also has to order writes.
	takesWrites
	// atIndex: the request holds a token of the target's index queue. admit waits for the token.
	atIndex
)

// admit runs these checks in order, and refuses the request if one fails. malformed is the caller's error from
// decoding the header.
//
//	its header decodes, which the caller has tried     else BAD-REQUEST
//	inSlot                                             else STALE-EPOCH or UNAVAILABLE
//	atIndex                                            else CANCELLED
//	toLeader                                           else NOT-LEADER
//	liveSession                                        else SESSION-LOST
//	takesWrites                                        else UNAVAILABLE
//
// The map and the sessions may change after admit returns, so a handler that changes shards must also call
// beginChange.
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

// beginChange checks the conditions of admit again. If they are met, the caller stores its change and then calls
// endChange. Until then the server neither installs a newer map nor ends a session.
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
	case need&takesWrites != 0 && (q.t.resync.TakesOver(sl.Slot) || q.c.Session != 0 && !sl.OrdersWrites()):
		return takesWrites
	}
	return 0
}

// answerUnmet refuses a request because of the unmet condition, and returns false. If unmet is 0, it sends nothing
// and returns true.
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
		q.fail(wire.StatusUnavailable, errors.New("the slot waits for a target that is down, "+
			"or this one takes it over from another, which may still serve readers"))
	}
	return false
}

// A slot is the slot that a request addresses, as one version of the cluster map describes it.
type slot struct {
	peer.Slot
	pos int // the position of the addressed target in the slot
}

// locate finds the slot of a request in the server's map. It checks the request's epoch, and that the target belongs
// to the slot.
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
