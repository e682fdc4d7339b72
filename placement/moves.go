package placement

import (
	"fmt"
	"slices"

	"rfs"
)

// StartMoves makes each move's To the incoming target of its position, replacing any earlier incoming target. A move
// to the current member cancels an earlier move. If the From of any move is no longer the member, StartMoves refuses
// all moves. It skips a move that would replace an incoming target whose shards may be needed.
func StartMoves(m *Map, moves []Move) (*Map, error) {
	if len(moves) == 0 {
		return m, nil
	}
	next := m.next()
	next.Pools = slices.Clone(m.Pools)
	next.Index()
	copied := map[rfs.PoolID]bool{}
	raised := map[*Slot]*Pool{}
	for _, mv := range moves {
		p := next.Pool(mv.Pool)
		if p == nil {
			return nil, fmt.Errorf("pool %d: %w", mv.Pool, rfs.ErrNotFound)
		}
		if !copied[p.ID] {
			copied[p.ID] = true
			p.Slots = slices.Clone(p.Slots)
		}
		s, err := next.startMove(p, mv)
		if err != nil {
			return nil, err
		}
		raised[s] = p
	}
	for s, p := range raised {
		next.beginEpoch(p, s)
	}
	return next, nil
}

// mustStartMoves is StartMoves for moves that were planned on this very map, so that an error is a bug of the planner.
func (m *Map) mustStartMoves(planner string, moves []Move) *Map {
	next, err := StartMoves(m, moves)
	if err != nil {
		panic("placement: " + planner + ": " + err.Error())
	}
	return next
}

func (m *Map) startMove(p *Pool, mv Move) (*Slot, error) {
	if int(mv.Slot) >= len(p.Slots) || mv.Index < 0 || mv.Index >= p.Scheme.Width() {
		return nil, fmt.Errorf("pool %s slot %d position %d: %w", p.Name, mv.Slot, mv.Index, rfs.ErrNotFound)
	}
	s := &p.Slots[mv.Slot]
	where := func() string { return fmt.Sprintf("pool %s slot %d position %d", p.Name, mv.Slot, mv.Index) }
	switch at := s.Position(mv.To); {
	case s.Members[mv.Index] != mv.From:
		return nil, fmt.Errorf("%s: its member is %v, not %v: %w", where(), s.Members[mv.Index], mv.From, rfs.ErrStaleEpoch)
	case at >= 0 && at != mv.Index:
		return nil, fmt.Errorf("%s: target %v has position %d of the slot: %w", where(), mv.To, at, rfs.ErrInvalid)
	case m.keepsIncoming(p, s, mv.Index):
	case mv.To == mv.From:
		s.setIncoming(mv.Index, rfs.TargetID{})
	case !m.IsUp(mv.To):
		return nil, fmt.Errorf("%s: target %v is not up: %w", where(), mv.To, rfs.ErrUnavailable)
	default:
		s.setIncoming(mv.Index, mv.To)
	}
	return s, nil
}

// setIncoming sets Incoming[i] in a fresh copy of the slice. Incoming becomes nil if no position is moving. A new
// incoming target has none of the slot's writes yet.
func (s *Slot) setIncoming(i int, t rfs.TargetID) {
	s.changeHistory(func(x *Span) { x.Incoming.Remove(uint8(i)) })
	in := make([]rfs.TargetID, len(s.Members))
	copy(in, s.Incoming)
	in[i] = t
	if slices.IndexFunc(in, func(t rfs.TargetID) bool { return !t.IsZero() }) < 0 {
		in = nil
	}
	s.Incoming = in
}
