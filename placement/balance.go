package placement

import (
	"cmp"
	"slices"

	"rfs"
)

// A Balance is the result of PlanBalance. It counts the slot positions that must move before each live target has its
// fair share.
type Balance struct {
	Left   int    // positions that still have to move
	Moving int    // the part of Left that is moving now
	Stuck  int    // the part of Left on draining targets that no other target can take
	Moves  []Move // the moves to pass to StartMoves now
}

// movesAtOnce limits the concurrent moves to one target, and also the concurrent moves from one target. It is twice
// the number of slots that a target syncs at a time, so that the target always has more work queued.
const movesAtOnce = 2 * movesPerTarget

// PlanBalance returns the next moves that empty the draining targets. If level is true, it also plans moves that give
// the other targets their fair shares of each pool. A share is proportional to a target's capacity and weight, and is
// reduced by its Excess.
//
// Only one position of a slot moves at a time. Unless its target is draining, it moves only while all members are
// readable. A move never fills up its destination, or puts more members of a slot into one failure domain than
// necessary. Moves off draining targets come first.
func PlanBalance(m *Map, excess Excess, level bool) (b Balance) {
	q := newQueue(m)
	shares := excess.shares(m)
	open := q.withoutFull(shares)
	for i := range m.Pools {
		p := &m.Pools[i]
		pl := newPlacer(open, p)
		pl.fill()
		b.Stuck += q.countStuck(pl)
		if q.add(pl, level) == 0 && level {
			q.add(q.level(shares, p), true)
		}
	}
	b.Moving, b.Left = q.moving, q.moving+b.Stuck+len(q.planned)
	b.Moves = q.begin()
	return b
}

// Moves reports whether any position of a slot is moving.
func (m *Map) Moves() bool { return slices.ContainsFunc(m.Pools, Pool.moves) }

func (p Pool) moves() bool {
	return slices.ContainsFunc(p.Slots, func(s Slot) bool { return s.Incoming != nil })
}

// A queue holds the planned moves, and chooses which of them start now.
type queue struct {
	m       *Map
	size    float64 // the typical number of bytes in one position
	moving  int     // moves in progress whose source target is up
	coming  map[rfs.TargetID]int
	leaving map[rfs.TargetID]int
	planned []planned
}

type planned struct {
	Move
	drains bool // the position leaves a draining target
	fits   bool // the move respects the failure domains, given the slot's current members
}

func newQueue(m *Map) *queue {
	q := &queue{m: m, size: m.positionSize(), coming: map[rfs.TargetID]int{}, leaving: map[rfs.TargetID]int{}}
	for _, s := range m.slots {
		for pos, in := range s.Incoming {
			if !in.IsZero() {
				q.coming[in]++
				q.leaving[s.Members[pos]]++
				if m.IsUp(s.Members[pos]) {
					q.moving++
				}
			}
		}
	}
	return q
}

// hasSpace reports whether the target has space for one more position, besides those that are already moving to it.
func (q *queue) hasSpace(id rfs.TargetID) bool {
	t := q.m.Target(id)
	return t.Capacity <= 0 || float64(t.Used)+float64(q.coming[id]+1)*q.size <= (1-freeToBegin)*float64(t.Capacity)
}

// withoutFull returns a copy of view in which full targets accept no positions.
func (q *queue) withoutFull(view *Map) *Map {
	open := view.cloneTargets()
	for i := range open.Targets {
		if t := &open.Targets[i]; !q.hasSpace(t.ID) {
			t.State = Down
		}
	}
	return open
}

// goesOn reports whether the position is moving to a target that can still take it. PlanRebuild decides how long to
// wait for a target that is Down.
func (q *queue) goesOn(s *Slot, pos int) bool {
	in := q.m.Target(s.IncomingAt(pos))
	return in != nil && !in.Draining && (in.State != Up || in.hasFree(freeToGoOn))
}

// level plans the moves that give each target its share of the pool.
func (q *queue) level(shares *Map, p *Pool) *placer {
	pl := newPlacer(shares, p)
	pl.restoreVacant()
	for t := range pl.targets {
		if c := &pl.targets[t]; !q.hasSpace(c.id) {
			c.share = min(c.share, float64(c.load)) // a full target may lose positions, but gain none
		}
	}
	pl.level(0.02)
	return pl
}

// countStuck counts the positions on draining targets that no other target can take.
func (q *queue) countStuck(pl *placer) (n int) {
	for i, h := range pl.holders {
		for pos, t := range h {
			if s := &pl.pool.Slots[i]; t < 0 && q.m.IsUp(s.Members[pos]) && !q.goesOn(s, pos) {
				n++
			}
		}
	}
	return n
}

// add queues the moves that the placer has planned, and returns their number. It skips moves off targets that are
// down, which PlanRebuild handles. Unless all is true, it queues only the moves that draining targets need.
func (q *queue) add(pl *placer, all bool) int {
	had := len(q.planned)
	for _, mv := range pl.moves() {
		s := &pl.pool.Slots[mv.Slot]
		from, in := q.m.Target(mv.From), s.IncomingAt(mv.Index)
		if from.State != Up || q.goesOn(s, mv.Index) || !all && !from.Draining && in.IsZero() {
			continue
		}
		q.planned = append(q.planned, planned{mv, from.Draining, pl.fits(s, mv)})
	}
	return len(q.planned) - had
}

// restoreVacant gives vacant positions back to their current holders. It handles positions that should leave a crowded
// failure domain, but that no other target can take.
func (pl *placer) restoreVacant() {
	for slot, h := range pl.holders {
		for j, t := range h {
			if t < 0 {
				if t = pl.plannedHolder(&pl.pool.Slots[slot], j); t >= 0 && !slices.Contains(h, t) {
					pl.hold(slot, j, t)
				}
			}
		}
	}
}

// fits reports whether the failure domains admit the move while the slot's other members stay where they are.
func (pl *placer) fits(s *Slot, mv Move) bool {
	from, to := &pl.targets[pl.number[mv.From]], &pl.targets[pl.number[mv.To]]
	host, rack := 0, 0
	for i, o := range s.Members {
		switch c := &pl.targets[pl.number[o]]; {
		case i == mv.Index:
		case c.host == to.host:
			host++
			rack++
		case c.rack == to.rack:
			rack++
		}
	}
	return (to.host == from.host || host < pl.hosts[to.host].limit) && (to.rack == from.rack || rack < pl.racks[to.rack].limit)
}

// order returns a sort key that puts moves off draining targets first, and interleaves the slots of all pools.
func (mv *planned) order() uint64 {
	h := hashSlot(mv.Pool, mv.Slot) >> 1
	if !mv.drains {
		h |= 1 << 63
	}
	return h
}

// begin returns the planned moves that can begin now.
func (q *queue) begin() (moves []Move) {
	type slot struct {
		pool rfs.PoolID
		slot rfs.SlotID
	}
	fits, busy := map[slot]bool{}, map[slot]bool{}
	for _, mv := range q.planned {
		at := slot{mv.Pool, mv.Slot}
		fits[at] = fits[at] || mv.fits
	}
	slices.SortStableFunc(q.planned, func(a, b planned) int { return cmp.Compare(a.order(), b.order()) })
	for _, mv := range q.planned {
		p := q.m.Pool(mv.Pool)
		s, at := &p.Slots[mv.Slot], slot{mv.Pool, mv.Slot}
		switch {
		case busy[at], q.movesElsewhere(s, mv.Index), q.m.keepsIncoming(p, s, mv.Index):
		case !mv.drains && q.m.SpareMembers(p, s) < int(p.Scheme.M):
		case !mv.fits && (!mv.drains || fits[at]): // another position of the slot goes first
		case mv.To != mv.From && (q.coming[mv.To] >= movesAtOnce || q.leaving[mv.From] >= movesAtOnce || !q.hasSpace(mv.To)):
		default:
			busy[at] = true
			q.coming[mv.To]++
			q.leaving[mv.From]++
			moves = append(moves, mv.Move)
		}
	}
	return moves
}

// movesElsewhere reports whether another position of the slot is moving.
func (q *queue) movesElsewhere(s *Slot, pos int) bool {
	for i, in := range s.Incoming {
		if i != pos && !in.IsZero() {
			return true
		}
	}
	return false
}
