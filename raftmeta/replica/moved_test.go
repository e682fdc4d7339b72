package replica

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
)

// A site is a cluster with two groups, whose hosts start with the addresses in listed.
type site struct {
	*cluster
	listed []transport.Addr
	warned atomic.Bool // a log has named r0 as silent
}

func newSite(t *testing.T, hosts int) *site {
	c := &site{}
	for i := range hosts {
		c.listed = append(c.listed, transport.Addr{Network: "unix", Address: fmt.Sprint("r", i)})
	}
	c.cluster = began(t, hosts, func(o *Options) {
		o.First, o.TargetLease, o.Logger = c.listed, productionLease, slog.New(slog.NewTextHandler(c, nil))
	})
	metatest.Must[attr.Group](t)(c.client().AddGroup(c.Ctx(), c.Addrs()...))
	return c
}

func (c *site) Write(line []byte) (int, error) {
	if s := string(line); strings.Contains(s, "does not answer at its address") && strings.Contains(s, "address=r0") {
		c.warned.Store(true)
	}
	return len(line), nil
}

func (c *site) addrs(names string) (all []transport.Addr) {
	for name := range strings.FieldsSeq(names) {
		all = append(all, c.Addr(name))
	}
	return all
}

// restart gives the hosts these addresses, and this list of them.
func (c *site) restart(at, listed string) {
	for i := range c.Replicas {
		c.Stop(i)
	}
	c.listed = c.addrs(listed)
	for i, a := range c.addrs(at) {
		c.Replicas[i].Addr = a
		c.Start(i, false)
	}
}

// stores reports whether both replicas of a host have these members.
func (c *site) stores(host int, names string) bool {
	has := func(r *Replica) bool {
		same := func(m attr.Member, a transport.Addr) bool { return m.Addr == a }
		return slices.EqualFunc(r.st.Summary().Members.Members, c.addrs(names), same)
	}
	return has(c.Replicas[host].R) && has(c.Replicas[host].R.Guests()[1])
}

func TestReplicasGetNewAddresses(t *testing.T) {
	for _, at := range []string{"a b c", "r0 r1 c", "r1 r2 r0", "a"} {
		simnet.Run(t, at, func(t *testing.T) {
			c := newSite(t, len(strings.Fields(at)))
			c.restart(at, at)
			for i := range c.Replicas {
				c.Eventually("new addresses", func() bool { return c.stores(i, at) })
			}
			c.Eventually("job in the further group", func() bool {
				_, err := c.client().CreateJob(c.Ctx(), attr.JobSpec{Name: "j", Birth: attr.Birth{InGroup: true, Group: 1}})
				return err == nil
			})
		})
	}
}

func TestACopyOfAReplicaDoesNotTakeItsPlace(t *testing.T) {
	for _, x := range []struct {
		name, listed string
		runs, warns  bool
	}{
		{"the original runs", "copy r1 r2", true, false},
		{"the original is listed", "r0 copy r1 r2", false, false},
		{"a listed host is silent", "alias copy r1 r2", false, true},
		{"only the copy lists itself", "r1 r2", false, true},
	} {
		simnet.Run(t, x.name, func(t *testing.T) {
			c := newSite(t, 3)
			c.Stop(0)
			twin := c.copyOf(t, 0, "copy")
			if c.restart("r0 r1 r2", x.listed); !x.runs {
				c.Stop(0)
			}
			c.Replicas, c.listed = append(c.Replicas, twin), c.addrs("copy r1 r2")
			c.Start(3, false)
			time.Sleep(15 * time.Second)
			_ = c.Replicas[3].Stop() // it may have found out that its store is old
			if c.Replicas = c.Replicas[:3]; !c.stores(1, "r0 r1 r2") || x.warns && !c.warned.Load() {
				t.Errorf("the members are %v; warned: %v", c.Replicas[1].R.st.Summary().Members.Members, c.warned.Load())
			}
		})
	}
}

// The original could form another majority at the same time.
func TestACopyOfAReplicaMakesNoMajority(t *testing.T) {
	simnet.Run(t, "with one member", func(t *testing.T) {
		c := newSite(t, 3)
		time.Sleep(time.Second)
		for i := range c.Replicas {
			c.Stop(i)
		}
		c.Replicas[0].Addr = c.Addr("copy")
		c.Start(0, false)
		c.Start(1, false)
		time.Sleep(15 * time.Second)
		if c.Replicas[0].R.lead.Load() != nil || c.Replicas[1].R.lead.Load() != nil {
			t.Error("the two have elected a leader")
		}
	})
}

// copyOf returns a host that has the present store of a stopped one.
func (c *site) copyOf(t *testing.T, host int, at string) *server {
	disk := vfs.NewMem()
	metatest.Must[bool](t)(vfs.Clone(c.Replicas[host].FS, disk, "store", "store"))
	return &server{Addr: c.Addr(at), FS: disk}
}

// It needs no vote, and its keeper would delete what the original has kept.
func TestACopyOfTheOnlyReplicaStops(t *testing.T) {
	for name, order := range map[string][]int{"it starts last": {0, 1}, "it starts first": {1, 0}} {
		simnet.Run(t, name, func(t *testing.T) {
			c := newSite(t, 1)
			c.Stop(0)
			c.Replicas = append(c.Replicas, c.copyOf(t, 0, "copy"))
			for _, i := range order {
				c.Start(i, false)
				for range 50 {
					if time.Sleep(100 * time.Millisecond); order[0] == 0 && i == 1 && c.Replicas[1].R.lead.Load() != nil {
						t.Fatal("it leads")
					}
				}
			}
			if err := c.Replicas[1].Stop(); err == nil || !strings.Contains(err.Error(), "a copy of replica 1") {
				t.Errorf("the copy ends with %v", err)
			}
			if c.Replicas = c.Replicas[:1]; c.Replicas[0].R.lead.Load() == nil {
				t.Error("the original does not lead")
			}
		})
	}
}

func TestAnImageAtAFormerAddressMakesNoMajority(t *testing.T) {
	simnet.Run(t, "with a member that has missed the move", func(t *testing.T) {
		c := newSite(t, 3)
		time.Sleep(time.Second)
		for i := range c.Replicas {
			c.Stop(i)
		}
		image := c.copyOf(t, 0, "r0")
		c.Replicas[0].Addr, c.listed = c.Addr("a"), c.addrs("a r1")
		c.Start(0, false)
		c.Start(1, false)
		c.Eventually("the move", func() bool { return c.stores(1, "a r1 r2") })
		c.Eventually("leader", func() bool { return c.client().MoveLeader(c.Ctx(), c.Addr("a")) == nil })
		c.Replicas, c.listed = append(c.Replicas, image), c.addrs("r0 r1 r2")
		c.Start(3, false)
		c.listed = c.addrs("a r1 r2")
		c.Start(2, false)
		time.Sleep(15 * time.Second)
		if image.R.lead.Load() != nil || !c.stores(2, "a r1 r2") {
			t.Errorf("the member that returns has %v", c.Replicas[2].R.st.Summary().Members.Members)
		}
	})
}

func TestAClientLearnsOfAFollowerThatMoves(t *testing.T) {
	simnet.Run(t, "by its heartbeats", func(t *testing.T) {
		c := newSite(t, 3)
		cl := c.client()
		c.restart("r0 r1 r2", "r0 r1 c")
		c.Eventually("leader", func() bool { return cl.MoveLeader(c.Ctx(), c.Addr("r0")) == nil })
		c.Stop(2)
		c.Replicas[2].Addr = c.Addr("c")
		c.Start(2, false)
		c.Eventually("the new address", func() bool {
			_, _ = cl.Heartbeat(c.Ctx(), rfs.NodeID{1}, nil, 0)
			return slices.ContainsFunc(cl.ClusterStatus(c.Ctx()), func(r attr.ReplicaStatus) bool { return r.Addr == c.Addr("c") })
		})
	})
}
