package server

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/tenure"
	"rfs/placement"
)

// judged makes the metadata service judge proofs.
func (c *resting) judged() {
	c.meta.mu.Lock()
	defer c.meta.mu.Unlock()
	c.meta.judge = tenure.NewJudge(nil, time.Second, func(rfs.TargetID) time.Time { return time.Time{} })
}

// beat has a daemon send a heartbeat, and waits for the answer.
func (c *resting) beat(d *daemon) {
	d.s.agent.beat <- struct{}{}
	synctest.Wait()
}

// downAll declares all targets down at once, so that none of them has missed a write.
func (c *resting) downAll() {
	members := c.slot().Members
	c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) {
		return placement.SetTargetState(m, placement.Down, members...)
	})
}

func (c *resting) allBack() {
	for pos := 3; pos >= 0; pos-- {
		c.beat(c.member(pos))
	}
	c.spread()
	c.synced()
}

func TestPutBackWithItsMemory(t *testing.T) {
	for _, down := range []bool{false, true} {
		runResting(t, fmt.Sprint("declared down: ", down), 4, func(c *resting) {
			c.judged()
			d := c.member(0)
			n := &d.s.targets[d.id].tenant
			c.beat(d)
			snapshot := n.current()
			c.overwrite(0)
			c.beat(d)
			if err := c.store(0).DropShard(c.common(nth(0), 0).Key); err != nil {
				c.t.Fatal(err)
			}
			n.mu.Lock()
			n.record = snapshot
			n.mu.Unlock()
			if down {
				c.downAll()
			}
			time.Sleep(time.Second) // its next step is above the one that it has lost
			c.beat(d)
			// While all others are down, nobody can bring it up to date.
			if m := c.meta.get(); m.IsUp(d.id) == down || m.Whole(c.slot(), 0) {
				c.t.Fatalf("up: %v, whole: %v", m.IsUp(d.id), m.Whole(c.slot(), 0))
			}
			c.allBack()
			if got := d.s.Stats().StripesCompared; got < restingStripes {
				c.t.Errorf("it has compared %d stripes, want all", got)
			}
		})
	}
}

func TestACurrentTargetStaysWhole(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.judged()
		d := c.member(0)
		c.overwrite(0)
		c.beat(d)
		epoch := c.slot().Epoch
		c.stop(d)
		c.start(d)
		if c.slot().Epoch != epoch {
			c.t.Error("a quick restart has changed the slot")
		}
		c.downAll()
		c.beat(d)
		if !c.meta.get().Whole(c.slot(), 0) {
			c.t.Error("a target that was only declared down counts as behind")
		}
		c.allBack()
	})
}

func TestACleanOldCopyIsCompared(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.judged()
		d := c.member(0)
		c.stop(d)
		old := d.disk.Fork()
		c.start(d)
		c.overwrite(0)
		c.stop(d)
		d.disk = old
		c.back(0, restingStripes)
	})
}

// A copy of a running target has the same record as the target after a crash, until the number rises.
func TestACopyOfARunningTargetGrowsOld(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.judged()
		d := c.member(0)
		stored := func() tenure.Record {
			s, _ := c.store(0).Tenure()
			r, _ := tenure.Decode[tenure.Record](s)
			return r
		}
		c.beat(d)
		copied, epoch := stored(), c.slot().Epoch
		c.overwrite(0)
		c.rest()
		c.beat(d)
		if mark := c.meta.judge.Mark(d.id); mark.Number <= copied.Number || mark.Number > stored().Number {
			c.t.Errorf("the mark is %v, the copy has %+v, and the target %+v", mark, copied, stored())
		}
		c.stop(d)
		c.start(d)
		if c.slot().Epoch != epoch {
			c.t.Error("the target had to sync")
		}
	})
}

// The copy is made when the target has stored its next number, and does not use it yet.
func TestARestartMakesEachCopyOld(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.judged()
		d := c.member(0)
		c.beat(d)
		copied := d.s.storeNextNumber(d.s.targets[d.id])
		c.stop(d)
		c.start(d)
		c.beat(d)
		if mark := c.meta.judge.Mark(d.id); copied == 0 || mark.Number <= copied {
			c.t.Errorf("the mark is %v, and the copy has the number %d", mark, copied)
		}
	})
}
