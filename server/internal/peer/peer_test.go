package peer

import (
	"testing"

	"rfs"
	"rfs/placement"
)

// newSlot returns a slot of 2+2 whose members are up.
func newSlot(t *testing.T) Slot {
	m := &placement.Map{Epoch: 1}
	for i := range 4 {
		id := rfs.UUID{byte(i + 1)}
		m.Nodes = append(m.Nodes, placement.Node{ID: id, Domain: string(rune('a' + i))})
		m.Targets = append(m.Targets, placement.Target{ID: id, Node: id, State: placement.Up, Weight: 1})
	}
	m.Index()
	m, err := placement.AddPool(m, "p", placement.Scheme{K: 2, M: 2}, 64<<10, 16<<10, 1)
	if err != nil {
		t.Fatal(err)
	}
	sl, _ := Find(m, m.Pools[0].ID, 0)
	return sl
}

// The first parity member that is up leads. Members that are down are absent from the view.
func TestLeaderAndView(t *testing.T) {
	sl := newSlot(t)
	if _, ok := Find(sl.Map, sl.Pool.ID, 1); ok {
		t.Error("a slot that the pool does not have is found")
	}
	for down, pos := range []int{2, 3} {
		v, ids := sl.View()
		if sl.Leader() != pos || sl.LeaderID() != sl.Members[pos] || len(ids) != 4-down || v.Absent.Has(2) != (down > 0) {
			t.Errorf("with %d members down, position %d leads, and the view is %+v", down, sl.Leader(), v)
		}
		m, err := placement.SetTargetState(sl.Map, placement.Down, sl.Members[pos])
		if err != nil {
			t.Fatal(err)
		}
		sl, _ = Find(m, sl.Pool.ID, 0)
	}
}

// A restored map does not know which members have missed a synced write.
func TestNoMemberIsCurrentAfterARestore(t *testing.T) {
	sl := newSlot(t)
	sl.Map.Version = placement.Version9
	if v, _ := sl.View(); !v.Members[0].Current {
		t.Errorf("a healthy slot has the view %+v", v)
	}
	m, err := placement.SetTargetState(placement.Recovered(sl.Map), placement.Up, sl.Members...)
	if err != nil {
		t.Fatal(err)
	}
	sl, _ = Find(m, sl.Pool.ID, 0)
	if v, _ := sl.View(); v.Members[0].Current {
		t.Errorf("a restored slot has the view %+v", v)
	}
}
