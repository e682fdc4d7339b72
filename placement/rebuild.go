package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"rfs"
)

// A Rebuild is the result of PlanRebuild. It counts the slot positions of lost targets that still have to be rebuilt
// elsewhere.
type Rebuild struct {
	Left   int    // positions whose member is lost
	Moving int    // the part of Left that another target is taking over now
	Short  int    // the part of Left whose slots have too few live members for a rebuild
	Moves  []Move // the moves to pass to StartMoves now
	// Stuck counts the positions of each lost target that no other target can take, for lack of targets or of space.
	Stuck map[rfs.TargetID]int
}

// These are the fractions of its capacity that a target must have free to start taking over a lost target's position,
// and to continue with it.
const (
	freeToBegin = 0.05
	freeToGoOn  = 0.01
)

// PlanRebuild returns the next moves by which other targets take over the positions of lost targets. The function lost
// decides whether a target has been Down long enough to be given up. It may give up sooner for a slot at risk, which
// would lose data if one more member failed.
//
// Only some positions move at a time, starting with the most endangered slots. A target that returns early keeps the
// positions that have not moved. Call PlanRebuild again whenever positions have moved.
func PlanRebuild(m *Map, lost func(t *Target, atRisk bool) bool) (r Rebuild) {
	gone := map[rfs.TargetID]bool{} // lost, at least in slots at risk
	for i := range m.Targets {
		if t := &m.Targets[i]; t.State != Up && lost(t, true) && m.Positions(t.ID) > 0 {
			gone[t.ID] = true
		}
	}
	if len(gone) == 0 {
		return r
	}
	r.Stuck = map[rfs.TargetID]int{}
	view := m.without(gone)
	var begin []rated
	var under []int // SpareMembers of each slot in which a position is moving
	for i := range m.Pools {
		p := &m.Pools[i]
		planned := map[position]Move{}
		for _, mv := range evacuate(view, p.ID) {
			planned[position{mv.Slot, mv.Index}] = mv
		}
		for j := range p.Slots {
			s := &p.Slots[j]
			spare := m.SpareMembers(p, s)
			isLost := func(id rfs.TargetID) bool { return gone[id] && lost(m.Target(id), spare <= 0) }
			for pos, member := range s.Members {
				in := s.IncomingAt(pos)
				mv, ok := planned[position{s.ID, pos}]
				ok = ok && !m.keepsIncoming(p, s, pos)
				switch {
				case !isLost(member):
					if ok && isLost(in) {
						begin = append(begin, rated{mv, spare}) // the destination is lost: cancel or redirect the move
					}
					continue
				case m.Lost(p, s).End > 0 && !m.forfeits(p, s):
					r.Short++
				case m.IsUp(in) && m.Target(in).hasFree(freeToGoOn):
					r.Moving++
					under = append(under, spare)
				case ok:
					begin = append(begin, rated{mv, spare})
				default:
					r.Stuck[member]++
				}
				r.Left++
			}
		}
	}
	r.Moves = mostUrgent(begin, under, movesPerTarget*m.UpTargets())
	return r
}

// movesPerTarget is the number of concurrent moves allowed for each target that is up. It equals the number of slots
// that a target syncs at a time.
const movesPerTarget = 4

type position struct {
	slot  rfs.SlotID
	index int
}

// rated is a move with the number of members that its slot can lose without losing data.
type rated struct {
	Move
	spare int
}

// mostUrgent selects the moves to start, the most endangered slots first. At most limit moves may run at a time, but
// a running move in a less endangered slot does not count against a more urgent one.
func mostUrgent(begin []rated, under []int, limit int) (moves []Move) {
	slices.SortStableFunc(begin, func(a, b rated) int { return cmp.Compare(a.spare, b.spare) })
	slices.Sort(under)
	for _, mv := range begin {
		busy, _ := slices.BinarySearch(under, mv.spare+1)
		if busy+len(moves) >= limit {
			break
		}
		moves = append(moves, mv.Move)
	}
	return moves
}

// SpareMembers returns how many readable members the slot can lose without losing data.
func (m *Map) SpareMembers(p *Pool, s *Slot) int {
	n := -int(p.Scheme.K)
	for i := range s.Members {
		if m.Readable(s, i) {
			n++
		}
	}
	return n
}

// without returns a copy of the map that makes evacuate move everything off the lost targets, and nothing onto full
// ones.
func (m *Map) without(lost map[rfs.TargetID]bool) *Map {
	view := m.cloneTargets()
	for i := range view.Targets {
		if t := &view.Targets[i]; lost[t.ID] {
			t.Draining = true
		} else if !t.hasFree(freeToBegin) {
			t.State = Down
		}
	}
	return view
}

// hasFree reports whether at least the given fraction of the target is free. It is true if the capacity is unknown.
func (t *Target) hasFree(share float64) bool { return t.Capacity <= 0 || t.Free() >= share }

// Degraded returns the number of slots with a member that is not Readable.
func (m *Map) Degraded() (n int) {
	for p, s := range m.slots {
		if m.SpareMembers(p, s) < int(p.Scheme.M) {
			n++
		}
	}
	return n
}

// SetDownSince records when the given targets went down, in ns since 1970. It ignores targets that are not Down.
func SetDownSince(m *Map, at int64, ids ...rfs.TargetID) *Map {
	next := m.next().cloneTargets()
	for _, id := range ids {
		if t := next.Target(id); t != nil && t.State == Down {
			t.DownSince = at
		}
	}
	if slices.Equal(next.Targets, m.Targets) {
		return m
	}
	return next
}

// SetMaintenance sets the end of a node's maintenance, in ns since 1970. The value 0 ends the maintenance.
func SetMaintenance(m *Map, id rfs.NodeID, until int64) (*Map, error) {
	n := m.Node(id)
	switch {
	case n == nil:
		return nil, fmt.Errorf("node %v: %w", id, rfs.ErrNotFound)
	case until < 0:
		return nil, fmt.Errorf("node %s: maintenance until %d: %w", n.Name, until, rfs.ErrInvalid)
	case n.Maintenance == until:
		return m, nil
	}
	next := m.next()
	next.Nodes = slices.Clone(m.Nodes)
	next.Index()
	next.Node(id).Maintenance = until
	return next, nil
}

// SetRebuildWithin sets Map.RebuildWithin.
func SetRebuildWithin(m *Map, d time.Duration) (*Map, error) {
	switch {
	case d < 0:
		return nil, fmt.Errorf("a rebuild within %v: %w", d, rfs.ErrInvalid)
	case d == m.RebuildWithin:
		return m, nil
	}
	next := m.next()
	next.RebuildWithin = d
	return next, nil
}
