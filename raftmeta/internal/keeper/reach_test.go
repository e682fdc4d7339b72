package keeper

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/observe/lag"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// sessionsOn returns the names of n sessions. Those from 100 on share a host.
func sessionsOn(n int) map[rfs.SessionID]string {
	names := map[rfs.SessionID]string{}
	for i := 1; i <= n; i++ {
		names[rfs.SessionID(i)] = fmt.Sprint("node", min(i, 100), ":", i)
	}
	return names
}

// Reports count by hosts, not by their number. Clients that miss most nodes do not count.
func TestReportsOfUnreachableTargets(t *testing.T) {
	m := &placement.Map{}
	for i := range byte(6) {
		m.Nodes = append(m.Nodes, placement.Node{ID: rfs.NodeID{i + 1}})
		for j := range byte(2) {
			m.Targets = append(m.Targets, placement.Target{ID: rfs.TargetID{i + 1, j + 1}, Node: rfs.NodeID{i + 1}, State: placement.Up})
		}
	}
	m.Index()
	now := time.Now()
	target := func(node byte) rfs.TargetID { return rfs.TargetID{node, 1} }
	for _, x := range []struct {
		name     string
		sessions int
		by       []rfs.SessionID // one report each of the first node's target
		deaf     rfs.SessionID   // reports four other nodes before
		want     bool
	}{
		{"the only client", 1, []rfs.SessionID{1}, 0, true},
		{"one of two", 2, []rfs.SessionID{1, 1, 1, 1}, 0, false},
		{"both", 2, []rfs.SessionID{1, 2}, 0, true},
		{"two of hundreds", 500, []rfs.SessionID{1, 2}, 0, false},
		{"three of hundreds", 500, []rfs.SessionID{1, 2, 3}, 0, true},
		{"three mounts of one host", 500, []rfs.SessionID{101, 102, 103}, 0, false},
		{"the only client has no network", 1, []rfs.SessionID{1}, 1, false},
		{"one of three has no network", 500, []rfs.SessionID{1, 2, 3}, 2, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newReach(nil, nil)
			if x.deaf != 0 {
				for n := range byte(4) {
					r.report(m, target(n+2), x.deaf, sessionsOn(x.sessions), now)
				}
			}
			enough := false
			for _, s := range x.by {
				if r.report(m, target(1), s, sessionsOn(x.sessions), now) {
					t.Error("a moment is enough")
				}
			}
			for _, s := range x.by {
				enough = r.report(m, target(1), s, sessionsOn(x.sessions), now.Add(reportAfter))
			}
			if enough != x.want {
				t.Errorf("enough: %v", enough)
			}
			if r.report(m, target(1), 99, sessionsOn(500), now.Add(reportAfter+reportLasts+time.Second)) {
				t.Error("old reports count")
			}
		})
	}
}

// Clients also report a target at which they have waited for a minute. Such reports count if its disk is to blame.
func TestAnOverloadedTargetIsNotUnreachable(t *testing.T) {
	m := &placement.Map{}
	for i := range byte(3) {
		m.Nodes = append(m.Nodes, placement.Node{ID: rfs.NodeID{i + 1}})
		m.Targets = append(m.Targets, placement.Target{ID: rfs.TargetID{i + 1}, Node: rfs.NodeID{i + 1}})
	}
	m.Index()
	for _, x := range []struct {
		name         string
		wait, others float64 // in seconds
		pace         uint32
		want         bool
	}{
		{"a storm at one target", 20, 0.01, 100, false},
		{"a storm on slow disks", 20, 20, 5, false},
		{"a dying disk", 20, 0.01, 5, true},
		{"a firewall", 0.01, 0.01, 100, true},
	} {
		r, now, enough := newReach(nil, nil), time.Now(), false
		beat := new(metapb.Heartbeat)
		for i, wait := range []float64{x.wait, x.others, x.others} {
			waits := fair.Report([]fair.Wait{{Rate: 100, Load: 100 * wait}})
			beat.Targets = append(beat.Targets, &metapb.TargetReport{Target: m.Targets[i].ID[:], Waits: waits, Pace: x.pace})
		}
		for range 60 {
			now = now.Add(time.Second)
			r.queues.heartbeat(beat, now)
			enough = r.report(m, m.Targets[0].ID, 1, sessionsOn(1), now) || enough
		}
		if enough != x.want {
			t.Errorf("%s: the reports are enough: %v", x.name, enough)
		}
	}
}

// Clients report a target each time that it restarts. That does not add up to a target that they cannot reach.
func TestReportsEndWithARestart(t *testing.T) {
	r := newReach(nil, nil)
	x := placement.Target{ID: rfs.TargetID{1}, Node: node}
	// On two nodes.
	m := &placement.Map{Nodes: []placement.Node{{ID: node}}, Targets: []placement.Target{x, {ID: rfs.TargetID{99}, Node: rfs.NodeID{99}}}}
	m.Index()
	now := time.Now()
	r.report(m, x.ID, 1, sessionsOn(1), now)
	if why := r.Barred(t.Context(), x.ID, node); why != "" {
		t.Fatalf("it may not register again: %s", why)
	}
	if r.report(m, x.ID, 1, sessionsOn(1), now.Add(reportAfter)) {
		t.Error("a report from before the restart counts")
	}
	if !r.report(m, x.ID, 1, sessionsOn(1), now.Add(2*reportAfter)) {
		t.Error("reports after the restart do not count")
	}
}

// A target that the leader does not reach goes down, unless its slots need it by the time that the leader has tried
// it.
func TestATargetThatIsNeededByThen(t *testing.T) {
	for _, needed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t)
			id := r.target(1)
			var tried sync.WaitGroup
			tried.Go(func() { r.Reach.Reported(t.Context(), &metapb.ReportTarget{Target: id[:]}, 1) })
			time.Sleep(time.Millisecond) // the leader has tried once, and waits for a heartbeat
			if needed {
				r.Targets.Down(t.Context(), "test", r.target(0))
			}
			r.beat(1, 0)
			tried.Wait()
			if up := r.st.Map().IsUp(id); up != needed {
				t.Errorf("its slots need it: %v; it is up: %v", needed, up)
			}
			if why := r.Reach.Barred(t.Context(), id, r.st.Map().Target(id).Node); (why == "") != needed {
				t.Errorf("its slots need it: %v; it is barred for %q", needed, why)
			}
			if why := r.Reach.Barred(t.Context(), id, rfs.NodeID{99}); why != "" {
				t.Errorf("its disk stays barred in another server: %s", why)
			}
		})
	}
}

func TestForWhomAMissedNodeStaysAway(t *testing.T) {
	for name, x := range map[string]struct {
		by, down int // of 4 sessions, and of the pool's targets
		age      time.Duration
		want     int
	}{
		"three hosts":           {3, 0, lag.MissEvery, 3},
		"two hosts":             {2, 0, lag.MissEvery, 0},
		"their word is old":     {3, 0, 3 * lag.MissEvery, 0},
		"slots are degraded":    {3, 1, lag.MissEvery, 3},
		"slots want for spares": {3, 2, lag.MissEvery, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, away := newIdleRig(t), rfs.NodeID{9}
			for i := range 4 {
				op := &metapb.OpenSession{Name: fmt.Sprint("node", i, ":1")}
				if by := r.must(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: op}}).GetSession(); i < x.by {
					r.Reach.misses.add(away, rfs.SessionID(by))
				}
			}
			for i := range x.down {
				r.Targets.Down(t.Context(), "test", r.target(i))
			}
			time.Sleep(x.age)
			r.Laggards.pass()
			if got := r.Reach.missers(r.st.Map(), away, rfs.TargetID{9}); len(got) != x.want {
				t.Errorf("%s: %q", name, got)
			}
		})
	}
}
