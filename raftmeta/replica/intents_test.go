package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// hop is how long each message of a stepped cluster takes. So a call goes one step on in each hop.
const hop = time.Millisecond

// A stepped cluster has three groups of three replicas. Groups 0 and 2 are on the hosts 0 to 2, and group 1 is on the
// hosts 3 to 5.
type stepped struct {
	*cluster
	admin *session.Client
	dead  sync.Map // the addresses of hosts and the names of clients that neither send nor receive
	apart sync.Map // those that reach only each other
	names int
}

func newStepped(t *testing.T) *stepped {
	c := &stepped{}
	c.cluster = began(t, 3, func(o *Options) {
		o.Transport, o.SessionLease, o.TargetLease = c.slow(o.Addr.Address, o.Transport), 5*time.Second, productionLease
		if c.cluster != nil {
			o.First = c.Addrs()[:3]
		}
	})
	for range 3 {
		c.Add(true)
	}
	c.sync = true
	c.admin, c.sync = c.clientNamed("admin"), false
	metatest.Must[rfs.SessionID](t)(c.admin.OpenSession(c.Ctx(), "admin", attr.Events{}))
	metatest.Must[attr.Group](t)(c.admin.AddGroup(c.Ctx(), c.Addrs()[3:]...))
	metatest.Must[attr.Group](t)(c.admin.AddGroup(c.Ctx(), c.Addrs()[:3]...))
	return c
}

func (c *stepped) slow(from string, tr transport.Transport) transport.Transport {
	return metatest.Tap(tr, func(to transport.Addr, call metatest.Call) metatest.Call {
		arrives := func() bool {
			time.Sleep(hop)
			_, a := c.dead.Load(from)
			_, b := c.dead.Load(to.Address)
			_, x := c.apart.Load(from)
			_, y := c.apart.Load(to.Address)
			return !a && !b && x == y
		}
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if !arrives() {
				return transport.Reply{}, transport.ErrBroken
			}
			rep, err := call(ctx, op, hdr, src, dst)
			if !arrives() {
				return transport.Reply{}, transport.ErrBroken
			}
			return rep, err
		}
	})
}

func (c *stepped) clientNamed(name string) *session.Client {
	cl := metatest.Must[*session.Client](c.T)(session.NewClient(session.Config{
		Replicas: c.Addrs()[:3], Cluster: metatest.ClusterID, Transport: c.slow(name, c.Transport(name)), Arena: c.Arena, SyncNames: c.sync,
	}))
	c.T.Cleanup(func() { _ = cl.Close(c.CtxFor(time.Second)) })
	return cl
}

// leaderOf returns the leader of a group, and its host.
func (c *cluster) leaderOf(group uint32) (r *Replica, host int) {
	c.Eventually("leader", func() bool {
		host = slices.IndexFunc(c.Replicas, func(s *server) bool {
			if r = s.R; group != 0 {
				r = r.Guests()[group]
			}
			return r != nil && r.lead.Load() != nil
		})
		return host >= 0
	})
	return r, host
}

func (c *stepped) mkdir(dir rfs.InodeID, name string, group uint32) rfs.InodeID {
	c.T.Helper()
	return metatest.Must[attr.Attr](c.T)(c.admin.Mknod(c.Ctx(), dir, name, bornIn(group))).Inode
}

func bornIn(group uint32) attr.MknodSpec {
	return attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: attr.Birth{InGroup: true, Group: group}}
}

// find returns the inode of a name, or 0.
func (c *stepped) find(dir rfs.InodeID, name string) rfs.InodeID {
	c.T.Helper()
	list, _, err := c.admin.Readdir(c.Ctx(), dir, 0, 0, false)
	metatest.OK(c.T, err)
	if i := slices.IndexFunc(list, func(e attr.DirEntry) bool { return e.Name == name }); i >= 0 {
		return list[i].Inode
	}
	return 0
}

// settle waits until no intent is left, and each stub has its top and each top its stub.
func (c *stepped) settle(what string) {
	c.T.Helper()
	var stubs, tops []rfs.InodeID
	for began := time.Now(); ; time.Sleep(time.Second / 4) {
		intents := 0
		stubs, tops = nil, nil
		for group := range uint32(3) {
			list, _, err := metatest.Must[*session.Client](c.T)(c.admin.Group(c.Ctx(), group)).Readdir(c.Ctx(), rfs.RootInode, 0, 0, false)
			metatest.OK(c.T, err)
			for i := 0; i < len(list) && group != 0; i++ {
				tops = append(tops, list[i].Inode)
			}
			r, _ := c.leaderOf(group)
			intents += len(groupstate.Of(r.st).Intents())
			stubs = append(stubs, metatest.Must[[]rfs.InodeID](c.T)(groupstate.Of(r.st).Stubs())...)
		}
		slices.Sort(stubs)
		if slices.Sort(tops); intents == 0 && slices.Equal(stubs, tops) {
			return
		} else if time.Since(began) > metatest.Patience {
			c.T.Fatalf("%s: %d intents are left, with the stubs %v and the tops %v", what, intents, stubs, tops)
		}
	}
}

// A crossing is a call that needs an intent. prepare makes what the call needs in the directory dir, for borders in the
// group child. took reports whether the call has taken effect, and fails the test if only a part of it has.
type crossing struct {
	name    string
	jobs    bool // the parent is always in group 0
	prepare func(c *stepped, dir rfs.InodeID, child uint32) (call func(context.Context, *session.Client) error, took func() bool)
}

var crossings = []crossing{
	{"mkdir", false, func(c *stepped, dir rfs.InodeID, child uint32) (func(context.Context, *session.Client) error, func() bool) {
		var made attr.Attr
		return func(ctx context.Context, cl *session.Client) (err error) {
				made, err = cl.Mknod(ctx, dir, "new", bornIn(child))
				return err
			}, func() bool {
				found := c.find(dir, "new")
				if made.Inode != 0 && made.Inode != found {
					c.T.Errorf("mkdir has made %v, and the name stands for %v", made.Inode, found)
				}
				return found != 0
			}
	}},
	{"rmdir", false, func(c *stepped, dir rfs.InodeID, child uint32) (func(context.Context, *session.Client) error, func() bool) {
		c.mkdir(dir, "old", child)
		return func(ctx context.Context, cl *session.Client) error {
			_, err := cl.Rmdir(ctx, dir, "old")
			return err
		}, func() bool { return c.find(dir, "old") == 0 }
	}},
	{"rename over a border", false, func(c *stepped, dir rfs.InodeID, child uint32) (func(context.Context, *session.Client) error, func() bool) {
		before := [2]rfs.InodeID{c.mkdir(dir, "new", child), c.mkdir(dir, "old", child)}
		return func(ctx context.Context, cl *session.Client) error { return cl.Rename(ctx, dir, "new", dir, "old", 0) }, func() bool {
			is := [2]rfs.InodeID{c.find(dir, "new"), c.find(dir, "old")}
			if is != before && is != [2]rfs.InodeID{0, before[0]} {
				c.T.Errorf("half a rename: the names stood for %v, and now for %v", before, is)
			}
			return is != before
		}
	}},
	{"start of a job", true, func(c *stepped, dir rfs.InodeID, child uint32) (func(context.Context, *session.Client) error, func() bool) {
		return func(ctx context.Context, cl *session.Client) error {
			_, err := cl.CreateJob(ctx, attr.JobSpec{Name: dir.String(), Birth: bornIn(child).Birth})
			return err
		}, func() bool { return c.hasJob(dir.String()) }
	}},
	{"end of a spread job", true, func(c *stepped, dir rfs.InodeID, child uint32) (func(context.Context, *session.Client) error, func() bool) {
		space := metatest.Must[attr.JobSpace](c.T)(c.admin.CreateJob(c.Ctx(), attr.JobSpec{Name: dir.String(), Birth: attr.Birth{Spread: true}}))
		inner := c.mkdir(c.mkdir(space.Inode, "rank", child), "inner", 3-child)
		return func(ctx context.Context, cl *session.Client) error {
				_, err := cl.EndJob(ctx, space.Name, 0)
				return err
			}, func() bool {
				if c.hasJob(space.Name) {
					return false
				}
				c.Eventually("end of the innermost directory", func() bool {
					_, err := c.admin.Getattr(c.Ctx(), inner)
					return errors.Is(err, rfs.ErrStale)
				})
				return true
			}
	}},
}

// hasJob fails the test if a job has a record without a directory, or the reverse.
func (c *stepped) hasJob(name string) bool {
	all := metatest.Must[[]attr.JobSpace](c.T)(c.admin.Jobs(c.Ctx(), ""))
	listed := slices.ContainsFunc(all, func(x attr.JobSpace) bool { return x.Name == name && x.State != attr.JobRemoving })
	jobs := c.find(rfs.RootInode, "jobs")
	if named := jobs != 0 && c.find(jobs, name) != 0; named != listed {
		c.T.Errorf("job %s has a directory: %v, and a record: %v", name, named, listed)
	}
	return listed
}

// An accident happens some hops after a call began. It kills the leader of the parent's or the child's group, or the
// client, or it cancels the call.
type accident struct {
	crossing
	parent uint32 // the child is the next group
	kinds  string
	hops   int
}

func (a *accident) String() string {
	return fmt.Sprintf("%s in group %d, %s after %d hops", a.name, a.parent, a.kinds, a.hops)
}

func (c *stepped) survive(a *accident) {
	c.names++
	name, has := fmt.Sprint("caller", c.names), func(kind string) bool { return strings.Contains(a.kinds, kind) }
	dir := c.mkdir(rfs.RootInode, name, a.parent)
	call, took := a.prepare(c, dir, a.parent+1)
	cl := c.clientNamed(name)
	metatest.Must[rfs.SessionID](c.T)(cl.OpenSession(c.Ctx(), name, attr.Events{}))
	metatest.Must[attr.Attr](c.T)(cl.Setattr(c.Ctx(), dir, attr.SetAttr{Mode: new(uint32(0o700))})) // it finds the leader
	var victims []int
	for i, kind := range []string{"parent", "child"} {
		if _, host := c.leaderOf(a.parent + uint32(i)); has(kind) {
			victims = append(victims, host)
		}
	}

	ctx, cancel := context.WithCancel(c.Ctx())
	defer cancel()
	returned := make(chan error, 1)
	go func() { returned <- call(ctx, cl) }()
	time.Sleep(time.Duration(a.hops)*hop + hop/2)
	for _, host := range victims {
		c.dead.Store(c.Replicas[host].Addr.Address, true)
	}
	if has("death") {
		c.dead.Store(name, true)
	}
	if has("death") || has("cancel") {
		cancel()
	}
	for _, host := range victims {
		c.Stop(host)
	}
	if has("evict") {
		metatest.OK(c.T, c.admin.Evict(c.Ctx(), cl.Session()))
	}
	err := <-returned

	_ = cl.Close(c.CtxFor(10 * time.Second)) // it may be dead
	for _, host := range victims {
		c.dead.Delete(c.Replicas[host].Addr.Address)
		c.Start(host, host >= 3)
	}
	c.settle(a.String())
	if took := took(); err == nil && !took || err != nil && ctx.Err() == nil {
		c.T.Errorf("the call returns %v, and has taken effect: %v", err, took)
	}
	if c.T.Failed() {
		c.T.Fatalf("that was a %v", a)
	}
}

func TestARenameOverABorderIsWholeAfterItsClientHasGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { newStepped(t).survive(&accident{crossings[2], 1, "death, evict, parent", 8}) })
}

// While a rename waits for the group of the border that it replaces, others look for that name and remove the source.
func TestNobodySeesHalfARenameOverABorder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		c.sync = true
		other := c.clientNamed("other")
		metatest.Must[rfs.SessionID](t)(other.OpenSession(c.Ctx(), "other", attr.Events{}))
		for hops := range 12 {
			dir := c.mkdir(rfs.RootInode, fmt.Sprint(hops), 0)
			c.mkdir(dir, "new", 0)
			old := c.mkdir(dir, "old", 1)
			var calls sync.WaitGroup
			var renamed, removed error
			calls.Go(func() { renamed = c.admin.Rename(c.Ctx(), dir, "new", dir, "old", 0) })
			time.Sleep(time.Duration(hops)*hop + hop/2)
			calls.Go(func() { _, removed = other.Rmdir(c.Ctx(), dir, "new") })
			_, err := other.Lookup(c.Ctx(), dir, "old")
			if calls.Wait(); err != nil || (renamed == nil) == (removed == nil) || renamed != nil && c.find(dir, "old") != old {
				t.Errorf("after %d hops: look-up: %v; rename: %v; rmdir of the source: %v", hops, err, renamed, removed)
			}
		}
	})
}

// A replica that starts reads the stubs from its store.
func TestABorderCountsOnceAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		c.mkdir(rfs.RootInode, "stays", 1)
		c.mkdir(rfs.RootInode, "goes", 1)
		for host := range 3 {
			c.Stop(host)
			c.Start(host, false)
		}
		accounts := []rfs.InodeID{rfs.RootInode, attr.UserAccount(0)}
		for _, account := range accounts {
			metatest.OK(t, c.admin.SetQuota(c.Ctx(), account, attr.Quota{Files: 100}))
		}
		metatest.Must[attr.Attr](t)(c.admin.Rmdir(c.Ctx(), rfs.RootInode, "goes"))
		time.Sleep(2 * time.Second) // the branches have reported
		for _, account := range accounts {
			if is := metatest.Must[attr.Account](t)(c.admin.Usage(c.Ctx(), account)); is.Used.Files != 2 {
				t.Errorf("the root and a border count as %+v", is)
			}
		}
	})
}

func TestAnIntentSurvivesAnAccidentAtEachStep(t *testing.T) {
	const longest = 16 // hops of a call with its intent
	var all []*accident
	for _, x := range crossings {
		for _, kinds := range []string{"parent", "child", "parent, child", "cancel", "cancel, parent", "cancel, child", "death", "death, evict, parent", "death, evict, child"} {
			for hops := range longest {
				if all = append(all, &accident{x, 0, kinds, hops}); !x.jobs {
					all = append(all, &accident{x, 1, kinds, hops})
				}
			}
		}
	}
	metatest.Seeded(t).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for some := range slices.Chunk(all[:testseed.Steps(4, len(all))], 64) {
		synctest.Test(t, func(t *testing.T) {
			c := newStepped(t)
			for _, a := range some {
				c.survive(a)
			}
		})
	}
}
