package group

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
)

// A stalled Machine calls wait before it applies a batch. Applied waits, too, as it would for the state's lock.
type stalled struct {
	Machine
	lock chan struct{}
	wait func()
}

func (s stalled) Apply(entries []Entry, staged func()) ([]Answer, error) {
	s.lock <- struct{}{}
	defer func() { <-s.lock }()
	if entries[0].Command != nil {
		s.wait()
	}
	return s.Machine.Apply(entries, staged)
}

func (s stalled) Applied() Applied {
	s.lock <- struct{}{}
	defer func() { <-s.lock }()
	return s.Machine.Applied()
}

func (c *cluster) stall(g *member, wait func()) {
	synctest.Wait()
	g.call(c.Ctx(), func() { g.machine = stalled{g.machine, make(chan struct{}, 1), wait} })
	synctest.Wait()
}

func TestALongApplyCausesNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3)
		l := c.leader()
		term := l.term.Load()
		for _, s := range c.Replicas {
			c.stall(s.R, func() { time.Sleep(5 * electionTicks * l.cfg.Tick) })
		}
		c.say("a", "b")
		for i, s := range c.Replicas {
			if c.has(i, "a", "b"); s.R.Stats().Term != term {
				t.Errorf("replica %d has term %d, want %d", i, s.R.Stats().Term, term)
			}
		}
	})
}

// A viewed Machine has a reader that holds its lock until each batch is written.
type viewed struct {
	Machine
	written chan struct{}
}

func (v viewed) Apply(entries []Entry, staged func()) ([]Answer, error) {
	staged()
	<-v.written
	return v.Machine.Apply(entries, nil)
}

func (v viewed) Write(func(*pebble.Batch) error) error {
	pause.Signal(v.written)
	return nil
}

func TestABatchIsWrittenWhileTheApplierWaitsForALock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 1)
		l := c.leader()
		synctest.Wait()
		l.call(c.Ctx(), func() { l.machine = viewed{l.machine, make(chan struct{}, 1)} })
		c.say("short", strings.Repeat("long", shortRun))
	})
}

func TestALeaderThatCannotApplyIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, goOn := found(t, 3), make(chan struct{})
		i, l := c.Leader(), c.leader()
		c.stall(l, func() { <-goOn })
		answer := make(chan *metapb.Response)
		go func() { answer <- l.Propose(c.Ctx(), idOf("a"), []byte("a")) }()
		c.Eventually("another leader", func() bool {
			return c.Replicas[(i+1)%3].R.term.Load()+c.Replicas[(i+2)%3].R.term.Load() != 0
		})
		close(goOn)
		<-answer
		c.Eventually("resignation", func() bool { return l.term.Load() == 0 })
		c.say("b")
		c.has(i, "a", "b")
	})
}

// A change of the members and a snapshot both need an empty pipeline, and get one under load.
func TestAMemberJoinsABusyLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, joined := found(t, 1), make(chan struct{})
		c.say(alphabet...)
		l, next := c.leader(), c.Add(true)
		c.stall(l, func() { time.Sleep(l.cfg.Tick) })
		var wg sync.WaitGroup
		for who := range 3 {
			time.Sleep(l.cfg.Tick / 4)
			wg.Go(func() {
				for i := 0; ; i++ {
					select {
					case <-joined:
						return
					default:
						word := fmt.Sprint(who, i, strings.Repeat("x", runBytes))
						l.Propose(c.Ctx(), idOf(word), []byte(word))
					}
				}
			})
		}
		if rep := l.AddMember(c.Ctx(), c.Replicas[next].Addr); rep.GetMember() != 2 {
			t.Errorf("the answer is %v", rep)
		}
		close(joined)
		wg.Wait()
		c.has(next, l.words.state().Words...)
	})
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
				c.stall(g, func() { <-goOn })
			}
		}
		if n := c.say("a", "b"); n != 2 {
			t.Errorf("the answer is %d", n)
		}
	})
}
