package replica

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metatest"
)

// A target that joins gets slots when the leader knows the used space, has nothing to rebuild, and may balance. A draining
// target gives its slots away in any case.
func TestWhenSlotsMove(t *testing.T) {
	const lease = 6 * time.Second
	must := metatest.Must[*placement.Map](t)
	m := &placement.Map{Version: placement.Version2, Epoch: 1}
	add := func(i byte) {
		m = must(placement.AddNode(m, placement.Node{ID: rfs.NodeID{i}, Name: fmt.Sprint("node", i)}))
		m = must(placement.AddTarget(m, placement.Target{ID: rfs.TargetID{i}, Node: rfs.NodeID{i}, Name: "t", Capacity: 100, State: placement.Up}))
	}
	for i := range byte(5) {
		add(i + 1)
	}
	m = must(placement.AddPool(m, "p", placement.Scheme{K: 1, M: 2}, 0, 0, 64))
	balanced := m
	add(6)
	draining := *balanced
	draining.Targets = append([]placement.Target(nil), draining.Targets...)
	draining.Targets[0].Draining = true
	draining.Index()
	for _, x := range []struct {
		name        string
		m           *placement.Map
		after       time.Duration // since the leader's first look
		yield, none bool
		want        bool
	}{
		{name: "balanced", m: balanced, after: time.Hour},
		{name: "a target joined, and the leader is new", m: m, after: lease},
		{name: "a target joined", m: m, after: time.Minute, want: true},
		{name: "a target joined while others are rebuilt", m: m, after: time.Minute, yield: true},
		{name: "a target joined, and slots shall stay", m: m, after: time.Minute, none: true},
		{name: "a target drains", m: &draining, yield: true, none: true, want: true},
	} {
		t.Run(x.name, func(t *testing.T) {
			l := &lead{r: &Replica{log: slog.New(slog.DiscardHandler), opts: Options{TargetLease: lease, NoBalance: x.none}}}
			now := time.Now()
			l.planBalance(x.m, x.yield, now)
			plan := l.planBalance(x.m, x.yield, now.Add(x.after))
			if got := len(plan.Moves) > 0; got != x.want || got != (l.shares.progress().Left > 0) {
				t.Errorf("%+v, want moves: %v", plan, x.want)
			}
		})
	}
}

// A draining target gets empty a few positions at a time, also after another leader was elected.
func TestADrainGoesOnUnderTheNextLeader(t *testing.T) {
	synctest.Test(t, testADrainGoesOnUnderTheNextLeader)
}

func testADrainGoesOnUnderTheNextLeader(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.client()
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	old := m.Targets[0].ID
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{9}, Node: m.Nodes[0].ID, Name: "spare", Capacity: 1 << 40}, true))
	metatest.OK(t, cl.Drain(c.Ctx(), old, false))
	led := c.Leader()
	for had := m.Positions(old); had > 0; {
		c.Eventually("positions that move", func() bool {
			m = metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
			return m.Moves()
		})
		if led >= 0 {
			c.Stop(led)
			defer c.Start(led, false)
			led = -1
		}
		begun := 0
		for _, s := range m.Pools[0].Slots {
			for _, in := range s.Incoming {
				if !in.IsZero() {
					begun++
					metatest.Must[rfs.Epoch](t)(cl.SlotsSynced(c.Ctx(), in, []placement.SlotEpoch{{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch}}))
				}
			}
		}
		m = metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
		if left := m.Positions(old); begun > 8 || left >= had {
			t.Fatalf("%d positions moved at a time, and %d of %d are left", begun, left, had)
		} else {
			had = left
		}
	}
}
