package placement

import (
	"fmt"
	"slices"

	"rfs"
)

// How slots are given to targets:
//
//  1. shares: each target's fair number of slots, proportional to its weight,
//     but no more than the failure domains allow (water filling);
//  2. fill:   each vacant position takes the target of least cost (rendezvous)
//     among those that the slot's domains admit and whose share is not used up;
//  3. level:  targets above their share give positions to targets below theirs,
//     one at a time, in the order in which rendezvous would have done it.
//
// Assign runs these three steps on empty slots. Rebalance runs them on slots that have members: only the positions of
// members that must leave are vacant, and only targets that deviate from their share are levelled. So a change moves
// little more than it must, and the result is balanced. With rendezvous hashing alone, a target's load would deviate
// from its share by about the square root of that share, and small targets would be favoured because each slot picks
// several targets.

// DefaultSlots returns the default number of slots of a new pool: 16 for each
// target, at least 64, rounded up to a power of two. With k+m of 6 a target then
// has a position in about 96 slots: enough to balance within a percent, few
// enough that the map stays small (15 bytes a slot). A pool's number of slots
// never changes, so a cluster that will grow needs the number for its final size.
func DefaultSlots(targets int) int {
	n := 64
	for n < SlotsPerTarget*targets {
		n *= 2
	}
	return n
}

// SlotsPerTarget is how many slots a pool should have for each target: see DefaultSlots.
const SlotsPerTarget = 16

// MaxSlots is the largest number of slots of a pool.
const MaxSlots = 1 << 20

// A Move is one position of a slot that goes from one target to another.
type Move struct {
	Pool  rfs.PoolID
	Slot  rfs.SlotID
	Index int // position in the slot
	From  rfs.TargetID
	To    rfs.TargetID
}

// Assign returns nslots slots with the scheme's k+m members each, from the targets
// of m that are Up and not draining. Two members of a slot are never on one target.
// They are on different hosts if there are k+m hosts, and in different racks if there
// are k+m racks. With fewer hosts, as few members as possible share a host. With fewer
// racks, a rack has at most m members of a slot if that is possible, so that the loss
// of a rack loses no data.
func Assign(m *Map, pool rfs.PoolID, s Scheme, nslots int) ([]Slot, error) {
	if err := s.Validate(); err != nil {
		return nil, err
	}
	if nslots < 1 || nslots > MaxSlots {
		return nil, fmt.Errorf("a pool of %d slots: want 1 to %d", nslots, MaxSlots)
	}
	slots := newSlots(make([]rfs.TargetID, nslots*s.Width()), s.Width())
	pl := newPlacer(m, &Pool{ID: pool, Scheme: s, Slots: slots})
	if n := pl.countOpen(); n < s.Width() {
		return nil, fmt.Errorf("scheme %v needs %d targets that are up and not draining, there are %d: add targets or choose a narrower scheme",
			s, s.Width(), n)
	}
	pl.fill()
	pl.level(0)
	for i := range slots {
		for j, t := range pl.holders[i] {
			slots[i].Members[j] = pl.targets[t].id
		}
	}
	return slots, nil
}

// evacuate returns only the moves of Rebalance that cannot be put off: those off
// draining or missing targets, and out of crowded failure domains.
func evacuate(m *Map, pool rfs.PoolID) []Move { return plan(m, pool, false) }

func plan(m *Map, pool rfs.PoolID, level bool) []Move {
	p := m.Pool(pool)
	if p == nil {
		return nil
	}
	pl := newPlacer(m, p)
	if pl.countOpen() == 0 {
		return nil
	}
	pl.fill()
	if level {
		pl.level(0.02)
	}
	return pl.moves()
}

// Replace returns the target that rendezvous hashing chooses to take over the given position of the slot. The target
// is not in the slot yet, and respects the limits on failure domains if any candidate does.
func Replace(m *Map, pool rfs.PoolID, slot rfs.SlotID, index int) (rfs.TargetID, error) {
	p := m.Pool(pool)
	if p == nil || int(slot) >= len(p.Slots) || index < 0 || index >= len(p.Slots[slot].Members) {
		return rfs.TargetID{}, fmt.Errorf("pool %d slot %d position %d: %w", pool, slot, index, rfs.ErrNotFound)
	}
	pl := newPlacer(m, p)
	pl.vacate(int(slot), index)
	pl.setCosts(int(slot))
	for _, id := range []rfs.TargetID{p.Slots[slot].Members[index], p.Slots[slot].IncomingAt(index)} {
		if t, ok := pl.number[id]; ok {
			pl.targets[t].open = false
		}
	}
	t := pl.choose(int(slot), index, MaxSlots)
	if t < 0 || !pl.targets[t].open {
		return rfs.TargetID{}, fmt.Errorf("pool %s slot %d: no target is left to take position %d over: add a target", p.Name, slot, index)
	}
	return pl.targets[t].id, nil
}

// ChooseStart returns the slot of a new file's first stripe. It draws two random slots and returns the one whose
// fullest member has more space (Mitzenmacher, "The power of two choices", 2001). A writable slot is always preferred
// to an unwritable one.
func ChooseStart(m *Map, p *Pool, rand func() uint64) rfs.SlotID {
	n := uint64(len(p.Slots))
	a, b := rfs.SlotID(rand()%n), rfs.SlotID(rand()%n)
	if m.leastFree(p, b) > m.leastFree(p, a) {
		return b
	}
	return a
}

// leastFree returns the fraction of free space on the slot's fullest member, or -1 if the slot cannot be written.
func (m *Map) leastFree(p *Pool, id rfs.SlotID) float64 {
	s, least := &p.Slots[id], 1.0
	if !m.CanWrite(p, s) {
		return -1
	}
	for _, id := range s.Members {
		if t := m.Target(id); t != nil {
			least = min(least, t.Free())
		}
	}
	return least
}

// assigned builds slots from a list of members. It returns nil if a target appears twice in a slot, or is down,
// draining or gone.
func assigned(m *Map, s Scheme, nslots int, members []rfs.TargetID) []Slot {
	w := s.Width()
	if nslots < 1 || nslots > MaxSlots || len(members) != nslots*w {
		return nil
	}
	for i, t := range members {
		if x := m.Target(t); x == nil || x.State != Up || x.Draining || slices.Contains(members[i-i%w:i], t) {
			return nil
		}
	}
	return newSlots(members, w)
}

// newSlots splits members into new slots with width members each.
func newSlots(members []rfs.TargetID, width int) []Slot {
	slots := make([]Slot, 0, len(members)/width)
	for of := range slices.Chunk(members, width) {
		slots = append(slots, Slot{ID: rfs.SlotID(len(slots)), Epoch: 1, Members: of})
	}
	return slots
}
