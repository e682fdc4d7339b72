package placement

import (
	"slices"
	"testing"

	"rfs"
)

// rebuildAll returns the plan and its moves when nobody waits for a target that is down.
func rebuildAll(m *Map) (Rebuild, []Move) {
	r := PlanRebuild(m, func(*Target, bool) bool { return true })
	return r, r.Moves
}

// syncIncoming makes the incoming targets of the moves members.
func syncIncoming(m *Map, moves []Move) *Map {
	for _, mv := range moves {
		s := &m.Pool(mv.Pool).Slots[mv.Slot]
		m = SetSlotsSynced(m, mv.To, SlotEpoch{Pool: mv.Pool, Slot: mv.Slot, Epoch: s.Epoch})
	}
	return m
}

// Targets go one after the other, and nobody mends them: each time all slots get whole again, a few positions at a time.
func TestRebuildOfLostTargets(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 9, 2, equal), Scheme{4, 2}, 512)
	for _, lost := range []rfs.TargetID{id(2, 3), id(2, 4), id(2, 5)} {
		had := m.Positions(lost)
		m = ok(SetTargetState(m, Down, lost))
		moved := 0
		for rounds := 0; ; rounds++ {
			plan, moves := rebuildAll(m)
			if plan.Left != had-moved || plan.Moving != 0 || len(plan.Stuck) != 0 || plan.Short != 0 {
				t.Fatalf("after %d of %d positions: %+v", moved, had, plan)
			}
			if len(moves) == 0 {
				break
			}
			if len(moves) > movesPerTarget*m.UpTargets() || rounds > 100 {
				t.Fatalf("round %d: %d positions move at a time", rounds, len(moves))
			}
			m = ok(StartMoves(m, moves))
			if again, more := rebuildAll(m); len(moves) == movesPerTarget*m.UpTargets() && len(more) > 0 || again.Moving != len(moves) {
				t.Fatalf("while %d positions move: %d more, %+v", len(moves), len(more), again)
			}
			m = syncIncoming(m, moves)
			moved += len(moves)
		}
		if moved != had || m.Positions(lost) != 0 || !m.InSync(&m.Pools[0]) {
			t.Errorf("%d of %d positions moved, and the lost target still has %d", moved, had, m.Positions(lost))
		}
		checkSlots(t, m, &m.Pools[0], 1, 6)
		if got := overShare(m, &m.Pools[0]); got > 1.1 {
			t.Errorf("peak/mean is %.3f", got)
		}
	}
}

// Slots that would lose data with one more target come first, and nobody waits for the other slots to be ready.
func TestRebuildBeginsWithSlotsAtRisk(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 12, 1, equal), Scheme{4, 2}, 512)
	m = ok(SetTargetState(m, Down, id(2, 0)))
	_, first := rebuildAll(m)
	m = ok(StartMoves(m, first))
	m = ok(SetTargetState(m, Down, id(2, 1)))
	atRisk := func(x *Slot) bool { return x.Index(id(2, 0)) >= 0 && x.Index(id(2, 1)) >= 0 }
	plan := PlanRebuild(m, func(_ *Target, risk bool) bool { return risk })
	if len(plan.Moves) == 0 {
		t.Fatal("no move begins")
	}
	for _, mv := range plan.Moves {
		if !atRisk(&m.Pools[0].Slots[mv.Slot]) {
			t.Errorf("slot %d, of which one member is down, is not waited for", mv.Slot)
		}
	}
	_, moves := rebuildAll(m)
	if begins := slices.IndexFunc(moves, func(mv Move) bool { return !atRisk(&m.Pools[0].Slots[mv.Slot]) }); begins >= 0 && begins < len(plan.Moves) {
		t.Errorf("move %d of %d is in a slot with one lost member; %d positions are at risk", begins, len(moves), len(plan.Moves))
	}
}

// A target that returns keeps what has not moved yet, and the moves that are under way end when it has caught up.
func TestRebuildOfATargetThatReturns(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 12, 1, equal), Scheme{4, 2}, 256)
	m.Version = Version2
	lost := id(2, 7)
	m = ok(SetTargetState(m, Down, lost))
	_, moves := rebuildAll(m)
	m = ok(StartMoves(m, moves))
	half := len(moves) / 2
	m = syncIncoming(m, moves[:half])
	had := m.Positions(lost)
	m = ok(SetTargetState(m, Up, lost))
	if plan, _ := rebuildAll(m); plan.Left != 0 || len(plan.Moves) != 0 {
		t.Errorf("the target is back, and %+v", plan)
	}
	m = syncIncoming(m, moves[half:half+1]) // faster than the member
	for i := range m.Pools[0].Slots {
		m = SetSlotsSynced(m, lost, SlotEpoch{Slot: rfs.SlotID(i), Epoch: m.Pools[0].Slots[i].Epoch})
	}
	if got := m.Positions(lost); got != had-1 {
		t.Errorf("the target had %d positions when it came back, and has %d", had, got)
	}
	if !m.InSync(&m.Pools[0]) || m.Pools[0].moves() {
		t.Error("positions still move")
	}
}

// Where no other target can take a position, the rebuild goes on with the others.
func TestRebuildWithTooFewTargets(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 6, 1, equal), Scheme{4, 2}, 32)
	m = ok(AddPool(m, "narrow", Scheme{1, 2}, 0, 0, 32))
	m = ok(SetTargetState(m, Down, id(2, 2)))
	plan, moves := rebuildAll(m)
	if plan.Stuck[id(2, 2)] != 32 || len(moves) != min(plan.Left-32, movesPerTarget*5) || len(moves) == 0 {
		t.Errorf("%d moves of %+v", len(moves), plan)
	}
	for _, mv := range moves {
		if mv.Pool == 0 {
			t.Errorf("%+v: its slot has all targets", mv)
		}
	}
}

// Nearly full targets take nothing over. One that runs full hands on what it was taking over.
func TestRebuildOntoFullTargets(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 9, 1, equal), Scheme{4, 2}, 64)
	fill := func(m *Map, target int, share float64) *Map {
		c := m.Targets[target].Capacity
		return ok(UpdateTargetSpace(m, id(2, target), c, int64(share*float64(c))))
	}
	full, lost := id(2, 1), id(2, 0)
	m = ok(SetTargetState(fill(m, 1, 0.96), Down, lost))
	_, moves := rebuildAll(m)
	for _, mv := range moves {
		if mv.To == full {
			t.Fatalf("%+v: the target is full", mv)
		}
	}
	m = ok(StartMoves(m, moves))
	next := slices.IndexFunc(m.Targets, func(x Target) bool { return x.ID == moves[0].To })
	if _, more := rebuildAll(fill(m, next, 0.97)); slices.ContainsFunc(more, func(mv Move) bool { return mv.Slot == moves[0].Slot }) {
		t.Error("a target with room hands on what it was taking over")
	}
	if _, more := rebuildAll(fill(m, next, 1)); !slices.ContainsFunc(more, func(mv Move) bool { return mv.Slot == moves[0].Slot && mv.To != moves[0].To }) {
		t.Error("a full target keeps what it was taking over")
	}
}

// Nothing is rebuilt while too few members have the writes of a slot: the lost target may come back with them.
func TestRebuildLosesNoWrites(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 12, 1, equal), Scheme{4, 2}, 64)
	s := &m.Pools[0].Slots[0]
	m = ok(SetTargetState(m, Down, s.Members[0], s.Members[1], s.Members[2]))
	plan, moves := rebuildAll(m)
	if plan.Short == 0 || slices.ContainsFunc(moves, func(mv Move) bool { return mv.Slot == 0 }) {
		t.Errorf("three of six members are down, and slot 0 is rebuilt: %+v", plan)
	}
}
