package placement

import "testing"

// Targets join one after the other. Each gets its share, a few positions at a
// time, and hardly more moves than that.
func TestSpread(t *testing.T) {
	ok := okay(t)
	m := pool(t, cluster(1, 8, 1, equal), Scheme{4, 2}, 128)
	moved := 0
	const joined = 3
	for i := range joined {
		n := Node{ID: id(1, 100+i), Name: "new"}
		m = ok(AddTarget(ok(AddNode(m, n)), Target{ID: id(2, 100+i), Node: n.ID, Name: "t", Capacity: equal(0), State: Up}))
		m = Spread(m)
	}
	for rounds := 0; ; rounds++ {
		p, n := &m.Pools[0], 0
		for j := range p.Slots {
			for k := range p.Slots[j].Members {
				if in := p.Slots[j].IncomingAt(k); !in.IsZero() {
					if next := Spread(m); next != m {
						t.Fatal("more moves begin before the last have ended")
					}
					m = SetSlotsSynced(m, in, SlotEpoch{Pool: p.ID, Slot: p.Slots[j].ID, Epoch: p.Slots[j].Epoch})
					p = &m.Pools[0]
					n++
				}
			}
		}
		moved += n
		if n > spreadAtOnce || rounds > 100 {
			t.Fatalf("round %d: %d positions moved at a time", rounds, n)
		}
		if next := Spread(m); next == m {
			break
		} else {
			m = next
		}
	}
	ideal := 128 * 6 * joined / (8 + joined)
	if float64(moved) > 1.1*float64(ideal) {
		t.Errorf("%d positions moved, the ideal is %d", moved, ideal)
	}
	if got := overShare(m, &m.Pools[0]); got > 1.05 {
		t.Errorf("peak/mean is %.3f", got)
	}
	if down := ok(SetTargetState(m, Down, id(2, 0))); Spread(down) != down {
		t.Error("positions move while a target is down")
	}
}
