package keeper

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/metatest"
)

// How long the cluster waits for a target, by the time that the map has, what the leader saw, and the target's node.
func TestHowLongALostTargetIsWaitedFor(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration) int64 { return now.Add(-d).UnixNano() }
	for _, x := range []struct {
		name        string
		down        int64         // as the map has it
		seen        time.Duration // by this leader
		maintenance time.Duration
		draining    bool
		want, risky time.Duration
	}{
		{name: "just down", down: ago(0), want: 10 * time.Minute, risky: time.Minute},
		{name: "for two minutes", down: ago(2 * time.Minute), seen: 2 * time.Minute, want: 8 * time.Minute, risky: -time.Minute},
		{name: "long, but the leader is new", down: ago(time.Hour), want: time.Minute, risky: time.Minute},
		{name: "long, under two leaders", down: ago(9 * time.Minute), seen: 2 * time.Minute, want: time.Minute, risky: -time.Minute},
		{name: "since a time that is not known", seen: 4 * time.Minute, want: 6 * time.Minute, risky: -3 * time.Minute},
		{name: "by a clock that was ahead", down: ago(-time.Hour), seen: 11 * time.Minute, want: -time.Minute, risky: -10 * time.Minute},
		{name: "in maintenance", down: ago(time.Hour), seen: time.Hour, maintenance: time.Minute, want: time.Minute, risky: time.Minute},
		{name: "maintenance is over", down: ago(time.Hour), seen: time.Hour, maintenance: -time.Minute, want: -time.Minute, risky: -time.Minute},
		{name: "draining", down: ago(0), draining: true},
	} {
		t.Run(x.name, func(t *testing.T) {
			mv := &Moves{term: &term{Config: Config{RebuildAfter: 10 * time.Minute}}}
			mv.Now = func() agreed.Time { return agreed.At(now) }
			m := &placement.Map{
				Nodes:   []placement.Node{{ID: rfs.NodeID{1}}},
				Targets: []placement.Target{{ID: rfs.TargetID{2}, Node: rfs.NodeID{1}, DownSince: x.down, Draining: x.draining}},
			}
			if x.maintenance != 0 {
				m.Nodes[0].Maintenance = now.Add(x.maintenance).UnixNano()
			}
			mv.losses.look(m, now.Add(-x.seen))
			for risk, want := range map[bool]time.Duration{false: x.want, true: x.risky} {
				if got := mv.waitFor(m, &m.Targets[0], risk, now); got.Round(time.Second) != want {
					t.Errorf("at risk %v: waits %v, want %v", risk, got, want)
				}
			}
		})
	}
}

// A plan without moves is made once: until the map, the free space or the set of lost targets changes.
func TestNothingIsPlannedAnew(t *testing.T) {
	now := time.Now()
	mv := &Moves{term: &term{Config: Config{RebuildAfter: 10 * time.Minute}}}
	mv.Now = func() agreed.Time { return agreed.At(now) }
	m := &placement.Map{Pools: []placement.Pool{{Scheme: placement.Scheme{K: 1, M: 2}, Slots: []placement.Slot{{}}}}}
	for i := range 3 {
		id := rfs.TargetID{byte(i + 1)}
		m.Targets = append(m.Targets, placement.Target{ID: id, Capacity: 100, State: placement.Up})
		m.Pools[0].Slots[0].Members = append(m.Pools[0].Slots[0].Members, id)
	}
	m.Targets[2].State = placement.Down
	mv.losses.look(m, now)
	look := func(m *placement.Map, after time.Duration) (planned bool) {
		mv.losses.plan.Short = -1 // a new plan overwrites it
		mv.planRebuild(m, now.Add(after))
		return mv.losses.plan.Short >= 0
	}
	fuller := metatest.Must[*placement.Map](t)(placement.UpdateTargetSpace(m, m.Targets[0].ID, 100, 99))
	for _, x := range []struct {
		what  string
		m     *placement.Map
		after time.Duration
		want  bool
	}{
		{"the first look", m, 0, true},
		{"nothing has changed", m, time.Second, false},
		{"the target is lost where one more loss would lose data", m, time.Minute, true},
		{"it still is", m, 2 * time.Minute, false},
		{"it is lost everywhere", m, 10 * time.Minute, true},
		{"a target has less space", fuller, 10 * time.Minute, true},
		{"it still has", fuller, 11 * time.Minute, false},
	} {
		if got := look(x.m, x.after); got != x.want {
			t.Errorf("%s: planned %v, want %v", x.what, got, x.want)
		}
	}
	if mv.losses.plan.Left != 1 || mv.losses.plan.Stuck[m.Targets[2].ID] != 1 {
		t.Errorf("one position has no other target, and the plan is %+v", mv.losses.plan)
	}
}

// A target that joins gets slots when the leader knows the used space, has nothing to rebuild, and may balance. A
// draining target gives its slots away in any case.
func TestWhenSlotsMove(t *testing.T) {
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
			mv := &Moves{term: &term{Config: Config{Log: slog.New(slog.DiscardHandler), TargetLease: lease, NoBalance: x.none}}}
			now := time.Now()
			mv.planBalance(x.m, x.yield, now)
			plan := mv.planBalance(x.m, x.yield, now.Add(x.after))
			if got := len(plan.Moves) > 0; got != x.want || got != (mv.shares.progress().Left > 0) {
				t.Errorf("%+v, want moves: %v", plan, x.want)
			}
		})
	}
}
