package replica

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metatest"
)

// The reports of many targets make one epoch, also where two of them have the same slot.
func TestReportsOfSyncedSlotsMakeOneEpoch(t *testing.T) {
	synctest.Test(t, testReportsOfSyncedSlotsMakeOneEpoch)
}

func testReportsOfSyncedSlotsMakeOneEpoch(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.client()
	l := c.Replicas[c.Leader()].R.lead.Load()
	first := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	for i := range first.Targets {
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), first.Targets[i], false)) // it must be synced
	}
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	all := map[rfs.TargetID][]placement.SlotEpoch{}
	for _, s := range m.Pools[0].Slots {
		for _, t := range m.Targets {
			all[t.ID] = append(all[t.ID], placement.SlotEpoch{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch})
		}
	}
	if e := reportTogether(t, c, l, all); e != m.Epoch+1 {
		t.Errorf("the reports made epoch %d after %d", e, m.Epoch)
	}
	if m = metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx())); !m.InSync(&m.Pools[0]) {
		t.Errorf("not all slots are in sync: %+v", m.Pools[0].Slots)
	}
}

// reportTogether has targets report slots while the leader collects them. It returns the epoch that all reports made.
func reportTogether(t *testing.T, c *cluster, l *lead, slots map[rfs.TargetID][]placement.SlotEpoch) (made rfs.Epoch) {
	t.Helper()
	l.synced.mu.Lock()
	l.synced.free = time.Now().Add(time.Hour)
	l.synced.mu.Unlock()
	epochs := make(chan rfs.Epoch, len(slots))
	var reports sync.WaitGroup
	for id, list := range slots {
		cl := c.client()
		reports.Go(func() {
			e, err := cl.SlotsSynced(c.Ctx(), id, list)
			if err != nil {
				t.Error(err)
			}
			epochs <- e
		})
	}
	c.Eventually("all reports", func() bool {
		l.synced.mu.Lock()
		defer l.synced.mu.Unlock()
		return l.synced.next != nil && len(l.synced.next.reports) == len(slots)
	})
	l.synced.next.full <- struct{}{}
	reports.Wait()
	close(epochs)
	for e := range epochs {
		if made == 0 {
			made = e
		}
		if e != made {
			t.Errorf("the reports made the epochs %d and %d", made, e)
		}
	}
	return made
}

// Positions that move to several targets at the same time make one epoch.
func TestReportsOfMovesMakeOneEpoch(t *testing.T) { synctest.Test(t, testReportsOfMovesMakeOneEpoch) }

func testReportsOfMovesMakeOneEpoch(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.client()
	l := c.Replicas[c.Leader()].R.lead.Load()
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	for i := range 2 {
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{9, byte(i)}, Node: m.Nodes[0].ID, Name: fmt.Sprint("spare", i), Capacity: 1 << 40}, true))
	}
	metatest.OK(t, cl.Drain(c.Ctx(), m.Targets[0].ID, false))
	moving := map[rfs.TargetID][]placement.SlotEpoch{}
	c.Eventually("positions that move to both new targets", func() bool {
		m = metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
		clear(moving)
		for _, s := range m.Pools[0].Slots {
			for i := range s.Members {
				if in := s.IncomingAt(i); !in.IsZero() {
					moving[in] = append(moving[in], placement.SlotEpoch{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch})
				}
			}
		}
		return len(moving) == 2
	})
	made := reportTogether(t, c, l, moving)
	m = metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), made))
	for id, slots := range moving {
		for _, x := range slots {
			if m.Pools[0].Slots[x.Slot].Index(id) < 0 {
				t.Errorf("slot %d has not got the new member %v", x.Slot, id)
			}
		}
	}
}
