package placement

import (
	"cmp"
	"slices"

	"rfs"
)

// A Balance says how far the targets that are up are from their shares, in positions of slots.
type Balance struct {
	Left   int    // positions that are to go from one target to another
	Moving int    // of these: on their way
	Stuck  int    // of these: their target drains, and no other can take them
	Moves  []Move // start now; StartMoves takes them
}

// movesAtOnce is how many positions move to a target at a time, and how many leave one. A target syncs half as many at a
// time, so that it need not wait for the next.
const movesAtOnce = 2 * movesPerTarget

// PlanBalance returns the next moves by which draining targets get empty and, if level is true, the others get their
// shares of all pools. A share follows a target's capacity and weight, and is smaller if the target has an Excess.
//
// One position of a slot moves at a time, and only while all members are readable, unless its target drains. No move puts
// more members of a slot into a failure domain than the number of domains demands, or fills the target that takes the
// position. Draining targets come first.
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

// A queue has the moves that are planned, and chooses those that begin now.
type queue struct {
	m       *Map
	size    float64 // bytes of a position
	moving  int     // positions on their way from a target that is up
	coming  map[rfs.TargetID]int
	leaving map[rfs.TargetID]int
	planned []planned
}

type planned struct {
	Move
	drains bool // the position leaves a draining target
	fits   bool // the failure domains admit it beside the slot's present members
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

// hasSpace reports whether the target has space for one more position than are moving to it.
func (q *queue) hasSpace(id rfs.TargetID) bool {
	t := q.m.Target(id)
	return t.Capacity <= 0 || float64(t.Used)+float64(q.coming[id]+1)*q.size <= (1-freeToBegin)*float64(t.Capacity)
}

// withoutFull returns the view in which targets without space take no positions.
func (q *queue) withoutFull(view *Map) *Map {
	open := view.ownTargets()
	for i := range open.Targets {
		if t := &open.Targets[i]; !q.hasSpace(t.ID) {
			t.State = Down
		}
	}
	return open
}

// goesOn reports whether the position is moving to a target that can still take it. Whether a target that is Down is
// waited for, PlanRebuild decides.
func (q *queue) goesOn(s *Slot, pos int) bool {
	in := q.m.Target(s.IncomingAt(pos))
	return in != nil && !in.Draining && (in.State != Up || in.hasFree(freeToGoOn))
}

// level plans the moves that give each target its share of the pool.
func (q *queue) level(shares *Map, p *Pool) *placer {
	pl := newPlacer(shares, p)
	pl.keep()
	for t := range pl.targets {
		if c := &pl.targets[t]; !q.hasSpace(c.id) {
			c.share = min(c.share, float64(c.load)) // it gives positions, and takes none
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

// add adds the moves that the placer planned, except those off targets that are down: PlanRebuild has them. Without all,
// it adds only what draining targets need. It returns how many it has added.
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

// keep leaves the vacant positions of crowded failure domains with their members: no target can take them now.
func (pl *placer) keep() {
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

// order puts draining targets first, and mixes the slots of all pools.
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
		case busy[at], q.movesElsewhere(s, mv.Index):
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
