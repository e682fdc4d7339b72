package heal

import (
	"errors"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
)

// A target that waited for an absent one waits anew after it was down itself.
func TestWaitForAbsentBeginsAnew(t *testing.T) {
	x := NewResync(nil, nil, ResyncOptions{})
	var absent rfs.ShardSet
	absent.Add(2)
	if !x.stillWaits(peer.SlotRef{}, absent, 5, time.Hour) {
		t.Error("no hope for one that has just gone")
	}
	x.absences[peer.SlotRef{}] = absence{absent, 5, time.Now().Add(-2 * time.Hour)}
	if x.stillWaits(peer.SlotRef{}, absent, 5, time.Hour) {
		t.Error("hope for one that has been absent for long")
	}
	if !x.stillWaits(peer.SlotRef{}, absent, 6, time.Hour) {
		t.Error("no hope for one that may have been back meanwhile")
	}
}

// A target syncs the most endangered slots first. They do not wait until others are done.
func TestEndangeredSlotsFirst(t *testing.T) {
	m, ids := newMap(t)
	var err error
	for _, id := range ids[:2] {
		if m, err = placement.SetTargetState(m, placement.Down, id); err != nil {
			t.Fatal(err)
		}
	}
	if m, err = placement.StartDrain(m, ids[0]); err != nil {
		t.Fatal(err)
	}
	todo := ToSync(m, ids[4])
	if len(todo) < 2 || todo[0].spare >= todo[len(todo)-1].spare {
		t.Fatalf("slots of one danger only: %v", todo)
	}
	if !slices.IsSortedFunc(todo, func(a, b Endangered) int { return a.spare - b.spare }) {
		t.Errorf("order of the slots: %v", todo)
	}
	r := NewResync(nil, nil, ResyncOptions{})
	for i := range SyncSlots {
		r.running[peer.SlotRef{Pool: 9, Slot: rfs.SlotID(i)}] = 1
	}
	if r.mayBegin(1) || !r.mayBegin(0) {
		t.Errorf("with %d slots under way that can lose one member, another one may begin: %v, and one that cannot lose any: %v", SyncSlots, r.mayBegin(1), r.mayBegin(0))
	}
}

// A target that is being synced hears that it is down before it has begun with a slot.
func TestDownWhileSynced(t *testing.T) {
	m, _ := newMap(t)
	id := m.Pools[0].Slots[0].Members[0]
	m, err := placement.SetTargetState(m, placement.Down, id)
	if err != nil {
		t.Fatal(err)
	}
	sl, _ := peer.Find(m, m.Pools[0].ID, 0)
	if err := NewResync(nil, &chore.Target{ID: id}, ResyncOptions{}).compareSlot(t.Context(), sl); !errors.Is(err, rfs.ErrUnavailable) {
		t.Error(err)
	}
}

// newMap returns a map of seven targets, with a pool of 2+2.
func newMap(t *testing.T) (m *placement.Map, ids []rfs.TargetID) {
	m = &placement.Map{Epoch: 1}
	for i := range 7 {
		id := rfs.UUID{byte(i + 1)} // with random ids, all slots of a target may be equally endangered
		ids = append(ids, id)
		m.Nodes = append(m.Nodes, placement.Node{ID: id, Domain: string(rune('a' + i))})
		m.Targets = append(m.Targets, placement.Target{ID: id, Node: id, State: placement.Up, Weight: 1})
	}
	m.Index()
	m, err := placement.AddPool(m, "p", placement.Scheme{K: 2, M: 2}, 64<<10, 16<<10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return m, ids
}
