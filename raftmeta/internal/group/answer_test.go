package group

import (
	"testing"
	"testing/synctest"
)

// A stalled Machine waits for goOn before it applies the word "a", if the log has a later entry.
type stalled struct {
	Machine
	log  *raftLog
	goOn chan struct{}
}

func (s stalled) Apply(entries []Entry) ([]Answer, error) {
	if e := entries[len(entries)-1]; e.Command == "a" && s.log.last > e.Index {
		<-s.goOn
	}
	return s.Machine.Apply(entries)
}

// The append of a command tells the followers that the one before is committed. They answer before they apply that
// one.
func TestACommandWaitsForNoFollowersState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, goOn := found(t, 3), make(chan struct{})
		defer close(goOn)
		leader := c.leader()
		synctest.Wait()
		for _, s := range c.Replicas {
			if g := s.R; g != leader {
				g.call(c.Ctx(), func() { g.machine = stalled{g.machine, g.rlog, goOn} })
			}
		}
		if n := c.say("a", "b"); n != 2 {
			t.Errorf("the answer is %d", n)
		}
	})
}
