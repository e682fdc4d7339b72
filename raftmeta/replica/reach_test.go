package replica

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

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
	asked.Go(func() { l.keeper.Reach.Reported(gone, &metapb.ReportTarget{Target: id[:]}, cl.Session()) })
	c.Eventually("target that is down", func() bool {
		l.keeper.Targets.Heard(id, 1<<40, 0) // its heartbeats arrive
		return !r.st.Map().IsUp(id)
	})
	asked.Wait()
	if err := cl.RegisterTarget(c.Ctx(), *r.st.Map().Target(id), true); err == nil || !strings.Contains(err.Error(), "neither clients nor") {
		t.Errorf("a target that nobody reaches registers again: %v", err)
	}
}
