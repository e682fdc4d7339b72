package codec

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A client that follows a random history of the map by differences has exactly the map that the encoding gives,
// however many epochs it has missed, and whichever replica it asks.
func TestDifferenceEqualsTheMap(t *testing.T) {
	rng := metatest.Seeded(t)
	for range 6 {
		m := mapOf(t, 4+rng.IntN(4), 2, 32)
		m.Version = placement.Version(1 + rng.IntN(2))
		early, late := NewMapHistory(m), (*MapHistory)(nil) // of two replicas, one of which begins later
		begun := m.Epoch
		held := map[rfs.Epoch]*placement.Map{} // by clients
		for step := range 60 {
			next := randomStep(t, m, rng)
			if next != m {
				m = next
				early.Note(m)
				if late != nil {
					late.Note(m)
				}
			}
			if step == 30 {
				late, begun = NewMapHistory(m), m.Epoch
			}
			whole := metatest.Must[*placement.Map](t)(DecodeMap(EncodeMap(m)))
			for from, old := range held {
				for h, first := range map[*MapHistory]rfs.Epoch{early: 1, late: begun} {
					if h == nil {
						continue
					}
					b := h.Difference(from)
					if b == nil {
						if from >= first {
							t.Fatalf("step %d: no difference from epoch %d to %d", step, from, m.Epoch)
						}
						continue
					}
					got, err := Advance(old, b)
					if err != nil {
						t.Fatalf("step %d, epoch %d to %d: %v", step, from, m.Epoch, err)
					}
					if !reflect.DeepEqual(got, whole) {
						t.Fatalf("step %d, epoch %d to %d:\n%+v, want\n%+v", step, from, m.Epoch, got, whole)
					}
				}
			}
			if rng.IntN(6) == 0 {
				held[m.Epoch] = whole
			}
		}
	}
}

// randomStep applies a random transition to m. It returns m if the transition is refused.
func randomStep(t *testing.T, m *placement.Map, rng *rand.Rand) *placement.Map {
	target, node := &m.Targets[rng.IntN(len(m.Targets))], &m.Nodes[rng.IntN(len(m.Nodes))]
	p := &m.Pools[rng.IntN(len(m.Pools))]
	next, err := m, error(nil)
	switch rng.IntN(15) {
	case 0, 1:
		next, err = placement.SetTargetState(m, placement.Down, target.ID)
		next = placement.Relieve(next)
	case 2:
		next, err = placement.SetTargetState(m, placement.Up, target.ID)
	case 3, 4:
		var synced []placement.SlotEpoch
		for i := range p.Slots[:1+rng.IntN(len(p.Slots))] {
			synced = append(synced, placement.SlotEpoch{Pool: p.ID, Slot: rfs.SlotID(i), Epoch: p.Slots[i].Epoch})
		}
		next = placement.SetSlotsSynced(m, target.ID, synced...)
	case 5:
		next, err = placement.StartDrain(m, target.ID)
	case 6:
		next, err = placement.CancelDrain(m, target.ID)
	case 7:
		for i := range m.Targets {
			if next, err = placement.RemoveTarget(m, m.Targets[i].ID); err == nil {
				break
			}
		}
	case 8:
		next, err = placement.RemoveNode(m, node.ID)
	case 9:
		next = metatest.Must[*placement.Map](t)(placement.AddNode(m, placement.Node{ID: rfs.NewUUID(), Name: "new"}))
		next = metatest.Must[*placement.Map](t)(placement.AddTarget(next, placement.Target{
			ID: rfs.NewUUID(), Node: next.Nodes[len(m.Nodes)].ID, Name: "new", Capacity: 1 << 40, State: placement.Up,
		}))
	case 10:
		next, err = placement.AddPool(m, fmt.Sprint("pool", m.Epoch), placement.Scheme{K: 1, M: 2}, 64<<10, 16<<10, 8)
	case 11:
		if m.Has(placement.Version2) {
			next = metatest.Must[*placement.Map](t)(placement.SetMaintenance(m, node.ID, rng.Int64()))
			next = placement.SetDownSince(next, rng.Int64(), target.ID)
			if m.Epoch%2 == 0 {
				next = metatest.Must[*placement.Map](t)(placement.RaiseVersion(next, placement.Version8))
				next, err = placement.SetRebuildWithin(next, 1+m.RebuildWithin)
			}
		} else if rng.IntN(4) == 0 {
			next = metatest.Must[*placement.Map](t)(placement.RaiseVersion(m, placement.Version2))
		}
	case 12:
		if next, err = placement.DeclareLost(m, target.ID); m.Version == placement.Version8 {
			next, err = placement.RaiseVersion(m, placement.Version9)
		}
	case 13:
		next, err = placement.AcceptLoss(m)
	default:
		next, err = placement.UpdateTargetSpace(m, target.ID, target.Capacity, rng.Int64N(1<<40))
	}
	if err != nil {
		return m
	}
	return next
}

// goldenChange returns goldenMap with a target more, and what it became.
func goldenChange() (was, now *placement.Map) {
	old, m := *goldenMap, *goldenMap
	old.Targets = append(old.Targets[:3:3], placement.Target{ID: rfs.UUID{6}, Node: rfs.UUID{2}, Name: "t3"})
	old.Index()
	m.Version, m.Epoch = placement.Version2, 302
	m.Nodes = []placement.Node{m.Nodes[0]}
	m.Nodes[0].Maintenance = 6
	m.Targets = append([]placement.Target(nil), m.Targets...)
	m.Targets[0].Used = 7
	m.Targets[1].DownSince = 5
	m.Pools = append([]placement.Pool(nil), m.Pools...)
	m.Pools[0].Slots = append([]placement.Slot(nil), m.Pools[0].Slots...)
	m.Pools[0].Slots[1] = placement.Slot{ID: 1, Epoch: 2, Members: []rfs.TargetID{{5}, {3}}}
	m.Pools = append(m.Pools, placement.Pool{ID: 2, Name: "q", Scheme: placement.Scheme{K: 1, M: 1}, Unit: 1 << 20, Cell: 1 << 17, Slots: []placement.Slot{{Members: []rfs.TargetID{{4}, {3}}}}})
	m.Index()
	return &old, &m
}

// The difference is on the wire between releases: it must stay.
func TestGoldenDifference(t *testing.T) {
	was, now := goldenChange()
	h := NewMapHistory(was)
	h.Note(now)
	// Gone: t3.
	want := metatest.Must[[]byte](t)(hex.DecodeString("01" + "ac02" + "ae02" + "02" + "0106000000000000000000000000000000" +
		"010002000000000000000000000000000000016e03722f6e0374637003613a31022f73016806" +
		"010104000000000000000000000000000000020000000000000000000000000000000274310000000000000000000000000000000000000000000000000200" + "05" +
		"02000907020000" + // space of t0 and t2
		"02" + "01" + "01" + "010102000000" + "00" + "02000101" + "00001000" + "00000200" + "0171" + "01" + "0000040000" + "57e5dc7b"))
	got := h.Difference(was.Epoch)
	if !bytes.Equal(got, want) {
		t.Errorf("the difference is\n%x, want\n%x", got, want)
	}
	if m, err := Advance(was, want); err != nil || !reflect.DeepEqual(m, now) {
		t.Errorf("it makes\n%+v, %v; want\n%+v", m, err, now)
	}
}

func TestDifferenceThatDoesNotFit(t *testing.T) {
	was, now := goldenChange()
	h := NewMapHistory(was)
	h.Note(now)
	b := h.Difference(was.Epoch)
	later, other := *was, *was
	later.Epoch++
	other.Targets = append([]placement.Target(nil), was.Targets...)
	other.Targets[2].Weight = 3
	for name, m := range map[string]*placement.Map{"of another epoch": &later, "with another target": &other, "that is empty": {Epoch: was.Epoch}} {
		if _, err := Advance(m, b); !errors.Is(err, ErrValue) {
			t.Errorf("a map %s: %v", name, err)
		}
	}
	now.Version = placement.Newest + 1
	h = NewMapHistory(was)
	h.Note(now)
	if _, err := Advance(was, h.Difference(was.Epoch)); !errors.Is(err, attr.ErrTooOld) {
		t.Errorf("a map of a later version: %v", err)
	}
	if NewMapHistory(now).Difference(was.Epoch) != nil || h.Difference(now.Epoch+1) != nil {
		t.Error("a difference from an epoch that the history does not have")
	}
}

// FuzzDifference: Advance takes no bytes that spoil a map.
func FuzzDifference(f *testing.F) {
	was, now := goldenChange()
	h := NewMapHistory(was)
	h.Note(now)
	f.Add(h.Difference(was.Epoch))
	f.Fuzz(func(t *testing.T, b []byte) {
		before := EncodeMap(was)
		m, err := Advance(was, b)
		if !bytes.Equal(EncodeMap(was), before) {
			t.Fatal("the older map has changed")
		}
		if err != nil {
			return
		}
		one := EncodeMap(m)
		if again, err := DecodeMap(one); err != nil || !bytes.Equal(EncodeMap(again), one) {
			t.Errorf("%x makes %+v: %v", b, m, err)
		}
	})
}

// BenchmarkDifference shows the cost for a client of an epoch that a node of ten targets makes when it goes down. The
// first number is that of the targets.
func BenchmarkDifference(b *testing.B) {
	for _, targets := range []int{100, 1000} {
		m := metatest.Must[*placement.Map](b)(DecodeMap(EncodeMap(mapOf(b, targets/10, 10, placement.DefaultSlots(targets)))))
		h := NewMapHistory(&placement.Map{})
		h.Note(m)
		var ids []rfs.TargetID
		for i := range m.Targets[:10] {
			ids = append(ids, m.Targets[i].ID)
		}
		next := metatest.Must[*placement.Map](b)(placement.SetTargetState(m, placement.Down, ids...))
		h.Note(next)
		whole, diff := EncodeMap(next), h.Difference(m.Epoch)
		run := func(what string, bytes int, f func()) {
			b.Run(fmt.Sprint(targets, "/", what), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					f()
				}
				b.ReportMetric(float64(bytes), "bytes")
			})
		}
		run("whole", len(whole), func() { _ = metatest.Must[*placement.Map](b)(DecodeMap(whole)) })
		run("difference", len(diff), func() { _ = metatest.Must[*placement.Map](b)(Advance(m, diff)) })
		run("encode", len(diff), func() { h.encode(m.Epoch) })
		run("note", 0, func() { h.m = m; h.Note(next) })
	}
}
