package replica

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// Reports count by clients, not by their number. Clients that miss most nodes do not count.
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
		{"the only client has no network", 1, []rfs.SessionID{1}, 1, false},
		{"one of three has no network", 500, []rfs.SessionID{1, 2, 3}, 2, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			var r reach
			r.lock(&lead{})
			defer r.mu.Unlock()
			if x.deaf != 0 {
				for n := range byte(4) {
					r.report(m, target(n+2), x.deaf, x.sessions, now)
				}
			}
			enough := false
			for _, s := range x.by {
				if r.report(m, target(1), s, x.sessions, now) {
					t.Error("a moment is enough")
				}
			}
			for _, s := range x.by {
				enough = r.report(m, target(1), s, x.sessions, now.Add(reportAfter))
			}
			if enough != x.want {
				t.Errorf("enough: %v", enough)
			}
			if r.report(m, target(1), 99, 500, now.Add(reportAfter+reportLasts+time.Second)) {
				t.Error("old reports count")
			}
		})
	}
}

// Clients report a target each time that it restarts. That does not add up to a target that they cannot reach.
func TestReportsEndWithARestart(t *testing.T) { synctest.Test(t, testReportsEndWithARestart) }

func testReportsEndWithARestart(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	x := m.Targets[0]
	all := &placement.Map{Nodes: m.Nodes, Targets: []placement.Target{x, {ID: rfs.TargetID{99}, Node: rfs.NodeID{99}}}} // on two nodes
	all.Index()
	l := c.Replicas[0].R.lead.Load()
	report := func(at time.Time) bool {
		l.r.reach.lock(l)
		defer l.r.reach.mu.Unlock()
		return l.r.reach.report(all, x.ID, cl.Session(), 1, at)
	}
	now := time.Now()
	report(now)
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: x.ID, Node: x.Node, Name: x.Name, Capacity: 1 << 40}, true))
	if report(now.Add(reportAfter)) {
		t.Error("a report from before the restart counts")
	}
	if !report(now.Add(2 * reportAfter)) {
		t.Error("reports after the restart do not count")
	}
}

// The leader tries a target for longer than the client that reported it waits.
func TestAReportOutlivesItsRequest(t *testing.T) { synctest.Test(t, testAReportOutlivesItsRequest) }

func testAReportOutlivesItsRequest(t *testing.T) {
	c := began(t, 1, func(o *Options) { o.TargetLease = productionLease })
	cl := c.session(attr.Events{})
	id := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx())).Targets[0].ID // nobody answers at its address
	r := c.Replicas[0].R
	l := r.lead.Load()
	gone, cancel := context.WithCancel(c.Ctx())
	cancel()
	var asked sync.WaitGroup
	asked.Go(func() { l.reported(gone, &metapb.ReportTarget{Target: id[:]}, cl.Session()) })
	c.Eventually("target that is down", func() bool {
		l.heard(id, 1<<40, 0) // its heartbeats arrive
		return !r.st.Map().IsUp(id)
	})
	asked.Wait()
}

// A target stays up if its slots need it by the time that the leader has tried it.
func TestATargetThatIsNeededByThen(t *testing.T) { synctest.Test(t, testATargetThatIsNeededByThen) }

func testATargetThatIsNeededByThen(t *testing.T) {
	c := began(t, 1, func(o *Options) { o.TargetLease = productionLease })
	cl := c.session(attr.Events{})
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	id, other := m.Targets[0].ID, m.Targets[1].ID
	r := c.Replicas[0].R
	l := r.lead.Load()
	tried := make(chan struct{})
	go func() {
		defer close(tried)
		l.reported(c.Ctx(), &metapb.ReportTarget{Target: id[:]}, cl.Session())
	}()
	c.Eventually("try", func() bool {
		r.reach.lock(l)
		defer r.reach.mu.Unlock()
		return r.reach.trying[id]
	})
	l.down(c.Ctx(), []rfs.TargetID{other}, "test")
	c.Eventually("end of the try", func() bool {
		l.heard(id, 1<<40, 0)
		select {
		case <-tried:
			return true
		default:
			return false
		}
	})
	if !metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx())).IsUp(id) {
		t.Error("it is down, and its slots cannot be written")
	}
}
