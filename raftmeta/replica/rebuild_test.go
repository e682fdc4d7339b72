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

// Nobody drains a target that is gone: the leader has its positions moved to the others, also after another was
// elected.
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
	c.Replicas[led].R.lead.Load().keeper.Targets.Down(c.Ctx(), "test", lost)
	c.Eventually("move off the lost target", func() bool { return c.Replicas[led].R.status(c.Ctx()).GetRebuild().GetMoving() > 0 })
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
