package keptmap

import (
	"slices"
	"testing"

	"rfs"
	"rfs/placement"
)

// at returns a map with one slot, whose first member is the given target.
func at(epoch rfs.Epoch, target byte, gaps ...Gap) Known {
	m := &placement.Map{
		Epoch: epoch, Version: placement.Version9, Targets: []placement.Target{{ID: rfs.UUID{target}}, {ID: rfs.UUID{1}}},
		Pools: []placement.Pool{{
			Name: "p", Scheme: placement.Scheme{K: 1, M: 1}, Unit: rfs.DefaultUnit, Cell: rfs.DefaultCell,
			Slots: []placement.Slot{{Epoch: epoch, Members: []rfs.TargetID{{target}, {1}}}},
		}},
	}
	m.Index()
	return Known{m, gaps}
}

func TestWhoContradictsARecovery(t *testing.T) {
	gaps := Choose([]Known{at(40, 'a'), at(57, 'b')}).Gaps
	for name, k := range map[string]Known{
		"new": {}, "older": at(40, 'a'), "newer without moves": at(63, 'b'), "later": at(70000, 'c', gaps...),
	} {
		if k.contradicts(gaps) >= 0 {
			t.Errorf("the daemon %q stays down", name)
		}
	}
	if at(63, 'c').contradicts(gaps) < 0 {
		t.Error("a daemon that knows of a move comes up")
	}
}

func TestACorrectionCountsAllRecoveries(t *testing.T) {
	own := at(57, 'b')
	for i := range rfs.Epoch(3) {
		own = at((i+1)*70000, 'b', Choose([]Known{own}).Gaps...)
	}
	if next := Choose([]Known{own, at(63, 'c')}); len(next.Gaps) != 1 || Recoveries(next.Gaps) != 4 {
		t.Errorf("four recoveries have left %+v", next.Gaps)
	}
}

func TestASecondRecoveryUndoesNoMoves(t *testing.T) {
	gaps, unheard := Choose([]Known{at(57, 'b')}).Gaps, at(63, 'c')
	for now, want := range map[byte]byte{'b': 'c', 'd': 'd'} {
		own := at(70000, now, gaps...)
		next := Choose([]Known{own, unheard})
		if s := next.Map.Pools[0].Slots[0]; s.Members[0][0] != want || s.Epoch != 70000 || next.Map.Epoch != 70000 {
			t.Errorf("from %c the slot becomes %+v, want %c", now, s, want)
		}
		if own.contradicts(next.Gaps) >= 0 || (unheard.contradicts(next.Gaps) < 0) != (want == 'c') {
			t.Errorf("from %c the wrong daemons stay down", now)
		}
	}
}

func TestAnOlderVersionForgetsNoForfeit(t *testing.T) {
	own, later := at(40, 'a'), at(57, 'b')
	own.Map.Version, later.Map.Targets[0].Lost = placement.Version8, true
	later.Map.Pools[0].Slots[0].Forfeited = true
	next, err := decode(Choose([]Known{own, later}).encode(), rfs.UUID{})
	if m := next.Map; err != nil || m.Version != placement.Version9 || !m.Targets[0].Lost || !m.Pools[0].Slots[0].Forfeited {
		t.Errorf("the map is %+v: %v", m, err)
	}
}

func TestABadFileIsRefused(t *testing.T) {
	good := at(40, 'a').encode()
	if _, err := decode(good, rfs.UUID{1}); err == nil {
		t.Error("the map of another cluster is taken")
	}
	for i := range good {
		flipped := slices.Clone(good)
		flipped[i] ^= 1
		for _, bad := range [][]byte{flipped, good[:i]} {
			if _, err := decode(bad, rfs.UUID{}); err == nil {
				t.Fatalf("damage at byte %d is not noticed", i)
			}
		}
	}
}
