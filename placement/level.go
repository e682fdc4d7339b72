package placement

import (
	"cmp"
	"iter"
	"math"
	"slices"
)

// level exchanges positions until no open target deviates from its share by
// more than slack and rounding, or nothing more can be done.
func (pl *placer) level(slack float64) {
	for _, b := range pl.openTargets(func(c *candidate) bool { return float64(c.load) < math.Floor(float64(c.share*(1-slack))) }) {
		pl.raiseToShare(b)
	}
	for _, a := range pl.openTargets(func(c *candidate) bool { return float64(c.load) > math.Ceil(float64(c.share*(1+slack))) }) {
		pl.lowerToShare(a)
	}
	// The few remaining deviations can be fixed only by a chain of moves through other targets. The budget limits the
	// search where the failure domains make levelling impossible.
	budget := 4*len(pl.targets) + 64
	for _, b := range pl.openTargets(func(c *candidate) bool { return float64(c.load) < math.Floor(float64(c.share*(1-slack))) }) {
		for c := &pl.targets[b]; budget > 0 && float64(c.load) < math.Floor(c.share) && pl.augment(b); budget-- {
		}
	}
}

// openTargets returns the open targets that pick chooses, those farthest from their share first.
func (pl *placer) openTargets(pick func(*candidate) bool) (ts []int) {
	for t := range pl.targets {
		if c := &pl.targets[t]; c.open && pick(c) {
			ts = append(ts, t)
		}
	}
	slices.SortStableFunc(ts, func(a, b int) int {
		return cmp.Compare(math.Abs(pl.excess(b)), math.Abs(pl.excess(a)))
	})
	return ts
}

// excess returns how far the target's load is above its share, relative to the share.
func (pl *placer) excess(t int) float64 {
	c := &pl.targets[t]
	return (float64(c.load) - c.share) / max(c.share, 1)
}

// movable reports whether level may reassign position j of the slot.
func (pl *placer) movable(slot, j int) bool {
	t := pl.holders[slot][j]
	return t >= 0 && pl.targets[t].open && pl.pool.Slots[slot].IncomingAt(j).IsZero()
}

// canReassign reports whether t can replace the holder of position j of the slot.
func (pl *placer) canReassign(slot, j, t int) bool {
	return pl.movable(slot, j) && pl.admits(slot, j, t) && !pl.namedElsewhere(slot, j, t)
}

func (pl *placer) reassign(slot, j, t int) {
	pl.vacate(slot, j)
	pl.hold(slot, j, t)
}

// raiseToShare moves positions from targets above their share to target b, until b has its share. It starts with the
// slots for which rendezvous hashing ranks b highest.
func (pl *placer) raiseToShare(b int) {
	c := &pl.targets[b]
	for slot := range pl.slotsBy(func(slot int) bool { return !slices.Contains(pl.holders[slot], b) },
		func(slot int) float64 { return pl.cost(slot, b) }) {
		if float64(c.load) >= math.Floor(c.share) {
			return
		}
		best := -1
		for j, a := range pl.holders[slot] {
			if a >= 0 && pl.excess(a) > 0 && pl.canReassign(slot, j, b) && (best < 0 || pl.excess(a) > pl.excess(pl.holders[slot][best])) {
				best = j
			}
		}
		if best >= 0 {
			pl.reassign(slot, best, b)
		}
	}
}

// lowerToShare moves positions from target a to targets below their share, until a is down to its share. It starts
// with the slots for which rendezvous hashing ranks a lowest.
func (pl *placer) lowerToShare(a int) {
	c := &pl.targets[a]
	for slot := range pl.slotsBy(func(slot int) bool { return slices.Contains(pl.holders[slot], a) },
		func(slot int) float64 { return -pl.cost(slot, a) }) {
		if c.load <= c.quota() {
			return
		}
		j, best := slices.Index(pl.holders[slot], a), -1
		for b := range pl.targets {
			if o := &pl.targets[b]; o.open && o.load < o.quota() && pl.canReassign(slot, j, b) &&
				(best < 0 || pl.cost(slot, b) < pl.cost(slot, best)) {
				best = b
			}
		}
		if best >= 0 {
			pl.reassign(slot, j, best)
		}
	}
}

// slotsBy yields the slots that pick selects, in the order of key. Callers usually stop early, so it uses a heap
// instead of sorting.
func (pl *placer) slotsBy(pick func(slot int) bool, key func(slot int) float64) iter.Seq[int] {
	return func(yield func(int) bool) {
		h := make(slotHeap, 0, len(pl.holders))
		for slot := range pl.holders {
			if pick(slot) {
				h = append(h, keyedSlot{key(slot), slot})
			}
		}
		for i := len(h)/2 - 1; i >= 0; i-- {
			h.sink(i)
		}
		for len(h) > 0 {
			first, last := h[0].slot, len(h)-1
			h[0], h = h[last], h[:last]
			h.sink(0)
			if !yield(first) {
				return
			}
		}
	}
}

type keyedSlot struct {
	key  float64
	slot int
}

func (k keyedSlot) before(o keyedSlot) bool {
	return k.key < o.key || k.key == o.key && k.slot < o.slot
}

// A slotHeap is a binary min-heap of slots.
type slotHeap []keyedSlot

func (h slotHeap) sink(i int) {
	for {
		next := 2*i + 1
		if next+1 < len(h) && h[next+1].before(h[next]) {
			next++
		}
		if next >= len(h) || !h[next].before(h[i]) {
			return
		}
		h[i], h[next] = h[next], h[i]
		i = next
	}
}

// augment finds the shortest chain of reassignments by which target b gains a
// position and a target above its share loses one, and carries it out. The chain
// is an augmenting path, found by breadth-first search.
func (pl *placer) augment(b int) bool {
	type step struct{ slot, j, to int } // moves position j of the slot to the target "to"
	via := make([]*step, len(pl.targets))
	via[b] = &step{}
	for queue := []int{b}; len(queue) > 0; queue = queue[1:] {
		to := queue[0]
		for slot, h := range pl.holders {
			if slices.Contains(h, to) {
				continue
			}
			for j, from := range h {
				if from < 0 || via[from] != nil || !pl.canReassign(slot, j, to) {
					continue
				}
				via[from] = &step{slot, j, to}
				queue = append(queue, from)
				if pl.excess(from) <= 0 {
					continue
				}
				for t := from; t != b; t = via[t].to {
					s := via[t]
					if pl.holders[s.slot][s.j] != t || !pl.canReassign(s.slot, s.j, s.to) {
						return false // two steps of the chain conflict in the same slot
					}
					pl.reassign(s.slot, s.j, s.to)
				}
				return true
			}
		}
	}
	return false
}

// moves returns the moves that turn the map's members into the planned holders.
func (pl *placer) moves() (ms []Move) {
	for i, h := range pl.holders {
		s := &pl.pool.Slots[i]
		for j, t := range h {
			if t < 0 {
				continue
			}
			to, in := pl.targets[t].id, s.IncomingAt(j)
			if to == in || to == s.Members[j] && in.IsZero() {
				continue
			}
			ms = append(ms, Move{Pool: pl.pool.ID, Slot: s.ID, Index: j, From: s.Members[j], To: to})
		}
	}
	return ms
}
