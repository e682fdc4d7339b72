package replica

import (
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metatest"
)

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
