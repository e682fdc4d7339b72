package replica

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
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
			l := &lead{r: &Replica{opts: Options{RebuildAfter: 10 * time.Minute}}}
			m := &placement.Map{
				Nodes:   []placement.Node{{ID: rfs.NodeID{1}}},
				Targets: []placement.Target{{ID: rfs.TargetID{2}, Node: rfs.NodeID{1}, DownSince: x.down, Draining: x.draining}},
			}
			if x.maintenance != 0 {
				m.Nodes[0].Maintenance = now.Add(x.maintenance).UnixNano()
			}
			l.losses.look(m, now.Add(-x.seen))
			for risk, want := range map[bool]time.Duration{false: x.want, true: x.risky} {
				if got := l.waitFor(m, &m.Targets[0], risk, now); got.Round(time.Second) != want {
					t.Errorf("at risk %v: waits %v, want %v", risk, got, want)
				}
			}
		})
	}
}

// A plan without moves is made once: until the map, the free space or the set of lost targets changes.
func TestNothingIsPlannedAnew(t *testing.T) {
	now := time.Now()
	l := &lead{r: &Replica{opts: Options{RebuildAfter: 10 * time.Minute}}}
	m := &placement.Map{Pools: []placement.Pool{{Scheme: placement.Scheme{K: 1, M: 2}, Slots: []placement.Slot{{}}}}}
	for i := range 3 {
		id := rfs.TargetID{byte(i + 1)}
		m.Targets = append(m.Targets, placement.Target{ID: id, Capacity: 100, State: placement.Up})
		m.Pools[0].Slots[0].Members = append(m.Pools[0].Slots[0].Members, id)
	}
	m.Targets[2].State = placement.Down
	l.losses.look(m, now)
	look := func(m *placement.Map, after time.Duration) (planned bool) {
		l.losses.plan.Short = -1 // a new plan overwrites it
		l.planRebuild(m, now.Add(after))
		return l.losses.plan.Short >= 0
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
	if l.losses.plan.Left != 1 || l.losses.plan.Stuck[m.Targets[2].ID] != 1 {
		t.Errorf("one position has no other target, and the plan is %+v", l.losses.plan)
	}
}

// Nobody drains a target that is gone: the leader has its positions moved to the others, also after another was elected.
func TestLostTargetsAreRebuilt(t *testing.T) { synctest.Test(t, testLostTargetsAreRebuilt) }

func testLostTargetsAreRebuilt(t *testing.T) {
	c := began(t, 3, func(o *Options) { o.RebuildAfter = 50 * time.Millisecond })
	cl := c.client()
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	lost := m.Targets[2].ID
	for i := range 2 {
		spare := placement.Target{ID: rfs.UUID{9, byte(i)}, Node: m.Nodes[0].ID, Name: fmt.Sprint("spare", i), Capacity: 1 << 40}
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), spare, true))
	}
	led := c.Leader()
	c.Replicas[led].R.lead.Load().down(c.Ctx(), []rfs.TargetID{lost}, "test")
	c.Eventually("move off the lost target", func() bool { return c.Replicas[led].R.lead.Load().losses.progress(m).Moving > 0 })
	c.Stop(led)
	c.Eventually("slots without the lost target", func() bool {
		m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
		if m.Targets[2].DownSince == 0 {
			t.Fatal("the map does not say since when the target is down")
		}
		for _, s := range m.Pools[0].Slots {
			for i, in := range s.Incoming {
				if !in.IsZero() && s.Members[i] == lost {
					metatest.Must[rfs.Epoch](t)(cl.SlotsSynced(c.Ctx(), in, []placement.SlotEpoch{{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch}}))
				}
			}
		}
		return m.Positions(lost) == 0
	})
	c.Start(led, false)
}
