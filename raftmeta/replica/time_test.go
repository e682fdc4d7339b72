package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

const aYear = 365 * 24 * time.Hour

// A skewed is a cluster in which the clock of replica 0 is off.
type skewed struct {
	*cluster
	off atomic.Int64
}

func newSkewed(t *testing.T, replicas int) *skewed {
	c := new(skewed)
	c.cluster = began(t, replicas, func(o *Options) {
		if o.Addr.Address == "r0" {
			o.Clock = func() time.Time { return time.Now().Add(time.Duration(c.off.Load())) }
		}
	})
	c.sync = true
	return c
}

// boot restarts replica 0 with a clock that is off, and then the other leaders until it leads.
func (c *skewed) boot(off time.Duration) {
	c.Stop(0)
	c.off.Store(int64(off))
	c.Start(0, false)
	for i := c.Leader(); i != 0; i = c.Leader() {
		c.Stop(i)
		c.Start(i, false)
	}
}

func (c *skewed) create(name string, ttl time.Duration) {
	jobOf(c.T)(c.client().CreateJob(c.Ctx(), attr.JobSpec{Name: name, TTL: ttl}))
}

// keeps lets the chores run for a while, and checks which spaces are left.
func (c *skewed) keeps(want ...string) {
	c.T.Helper()
	time.Sleep(20 * time.Second)
	var got []string
	for _, j := range jobsOf(c.T)(c.client().Jobs(c.Ctx(), "")) {
		got = append(got, j.Name)
	}
	if !slices.Equal(got, want) {
		c.T.Fatalf("the spaces are %q, want %q", got, want)
	}
}

func (c *skewed) says(want string) {
	c.T.Helper()
	if got := strings.Join(c.Replicas[0].R.problems(), "; "); !strings.Contains(got, want) || want == "" && got != "" {
		c.T.Errorf("the leader says %q, want %q", got, want)
	}
}

// truncates checks that a client with a right clock can mount and truncate.
func (c *skewed) truncates() {
	c.T.Helper()
	var heard hlc.Highest
	cl, spec := c.session(attr.Events{Truncated: heard.Raise}), attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite}
	ino := metatest.Must[attr.OpenResult](c.T)(cl.Create(c.Ctx(), rfs.RootInode, "f", spec)).Attr.Inode
	tag := rfs.Tag{HLC: hlc.FromTime(time.Now()), Session: 1, Seq: 1}
	metatest.Must[attr.Attr](c.T)(cl.Setattr(c.Ctx(), ino, attr.SetAttr{Size: new(int64(0)), Tag: tag}))
	if heard.Get() < tag.HLC {
		c.T.Error("clients do not hear of the truncation's clock")
	}
}

func TestALeaderWithAWrongClock(t *testing.T) {
	for _, x := range []struct{ replicas, up int }{{3, 3}, {3, 2}, {2, 2}, {1, 1}} {
		for _, off := range []time.Duration{aYear, -2 * time.Hour} {
			simnet.Run(t, fmt.Sprintf("%d of %d, %v", x.up, x.replicas, off), func(t *testing.T) {
				c := newSkewed(t, x.replicas)
				c.create("before", time.Hour)
				if x.up < x.replicas {
					c.Stop(2)
				}
				c.boot(off)
				c.truncates()
				c.create("during", time.Hour)
				c.keeps("before", "during")
				c.says([]string{1: "rfs meta reset-clock", 2: "no time has a majority", 3: ""}[x.up])
				c.off.Store(0)
				c.create("brief", time.Second)
				c.keeps("before", "during")
				c.says("")
			})
		}
	}
}

// With a majority of right clocks, a jump of the leader's neither hastens nor delays anything.
func TestTheMajorityKeepsTheTime(t *testing.T) {
	for _, off := range []time.Duration{aYear, -aYear} {
		simnet.Run(t, off.String(), func(t *testing.T) {
			c := newSkewed(t, 3)
			c.boot(0)
			c.create("long", time.Hour)
			c.keeps("long")
			c.Stop(2) // its last reading still counts
			c.off.Store(int64(off))
			c.create("brief", time.Second)
			c.keeps("long")

			r := c.Replicas[0].R
			op := &metapb.Maintenance{Node: r.Map().Nodes[0].ID[:], Length: 1}
			metatest.OK(t, c.command(&metapb.Command{Op: &metapb.Command_Maintenance{Maintenance: op}}))
			r.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_Tick{Tick: &metapb.Tick{}}})
			passed, latest, err := c.client().Time(c.Ctx())
			metatest.OK(t, err)
			for what, at := range map[string]time.Time{
				"the end of a maintenance":             time.Unix(0, r.Map().Nodes[0].Maintenance),
				"the clock of the trash and the purge": time.Unix(0, r.st.Upkeep().Now),
				"passed":                               passed, "latest": latest,
			} {
				if time.Since(at).Abs() > time.Minute {
					t.Errorf("%s: %v", what, at)
				}
			}
		})
	}
}

// A lone replica cannot tell an outage from a wrong clock, until an admin with the same time confirms it.
func TestAnAdminConfirmsALoneClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSkewed(t, 1)
		c.create("1", time.Hour)
		c.truncates()
		c.boot(aYear)
		if err := c.client().ResetClock(c.Ctx()); !errors.Is(err, rfs.ErrInvalid) {
			t.Errorf("an admin with another time: %v", err)
		}
		c.boot(aYear)
		c.keeps("1")
		st := c.Replicas[0].R.st
		before, op := st.Summary().Counters.Clock, &metapb.Command_ResetClock{ResetClock: &metapb.ResetClock{}}
		metatest.OK(t, c.command(&metapb.Command{Time: time.Now().Add(aYear).UnixNano(), Op: op}))
		if st.Summary().Counters.Clock != before {
			t.Error("the clock of truncations has changed")
		}
		c.boot(aYear)
		c.keeps()
	})
}
