package replica

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// These tests count what several groups gain and cost. They log the rows of tables in docs/internals/performance-metadata.md.

// The serial CPU time of a command, and of a change in a report, as BenchmarkApply has measured them.
const commandTime, changeTime = 15300 * time.Nanosecond, 6440 * time.Nanosecond

// paced is a cluster in which host i has the only replica of group i. Applying takes the measured time.
type paced struct {
	*cluster
	admin  *session.Client
	groups []*Replica
}

func newPaced(t *testing.T, groups int) *paced {
	c, hosts, replicas := &paced{}, 0, make([]atomic.Pointer[Replica], groups)
	c.cluster = began(t, 1, func(o *Options) {
		own, owed := &replicas[hosts], time.Duration(0)
		o.TargetLease = productionLease // it also sets how often groups report
		if hosts++; c.cluster != nil {
			o.First = c.Addrs()[:1]
		}
		o.applying = func() func() {
			r := own.Load()
			if r == nil {
				return func() {}
			}
			time.Sleep(owed) // afterwards, readers would wait with a mutex
			from := r.st.Summary()
			return func() {
				to := r.st.Summary()
				entries, made := int64(to.Index-from.Index), int64(to.Counters.Inodes-from.Counters.Inodes)
				owed = time.Duration(entries)*commandTime + time.Duration(max(made-entries, 0))*changeTime
			}
		}
	})
	c.admin, c.groups = c.client(), []*Replica{c.Replicas[0].R}
	for range groups - 1 {
		host := c.Replicas[c.Add(true)]
		g := metatest.Must[attr.Group](t)(c.admin.AddGroup(c.Ctx(), host.Addr))
		c.groups = append(c.groups, host.R.Guests()[g.Number])
	}
	time.Sleep(2 * productionLease) // all groups have reported, and the map has settled
	for i, r := range c.groups {
		replicas[i].Store(r)
	}
	return c
}

func (c *paced) counts() (entries, inodes []uint64) {
	for _, r := range c.groups {
		s := r.Stats()
		entries, inodes = append(entries, s.Entries), append(inodes, s.Inodes)
	}
	return entries, inodes
}

// busiest returns the largest increase, as a multiple of the mean.
func busiest(before, after []uint64) float64 {
	var most, sum uint64
	for i := range after {
		most, sum = max(most, after[i]-before[i]), sum+after[i]-before[i]
	}
	return float64(most) * float64(len(after)) / float64(sum)
}

func (c *paced) space(name string, user int, birth attr.Birth) rfs.InodeID {
	spec := attr.JobSpec{Name: name, UID: uint32(1000 + user), Limit: attr.Quota{Files: 1 << 24}, Birth: birth}
	return metatest.Must[attr.JobSpace](c.T)(c.admin.CreateJob(c.Ctx(), spec)).Inode
}

// fillOwn makes a directory, and files in it from several threads. It returns when the service has all of them.
func fillOwn(ctx context.Context, cl *session.Client, in rfs.InodeID, user, threads, files int) error {
	dir, err := cl.Mkdir(ctx, in, fmt.Sprint("rank", cl.Session()), 0o755, uint32(1000+user), 0)
	if err == nil {
		err = parallel.For(files, threads, func(i int) error {
			_, err := cl.Mknod(ctx, dir.Inode, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFile | 0o644, UID: uint32(1000 + user)})
			return err
		})
	}
	if err != nil {
		return err
	}
	return cl.Settle(ctx, dir.Inode)
}

// fileRate returns how many files 64 clients make in a second, each in a job of its own or all in one spread job.
// shares has the busiest group's part of the log entries and of the files, as two cells of a table.
func fileRate(t *testing.T, groups int, spread, delegated bool) (perSecond float64, shares string) {
	const clients = 64
	threads, files := 8, max(256, 128*groups) // in a shorter run, the start would count
	if delegated {
		// The first file of a further group can wait 40 ms, while the first group is busy with its own.
		threads, files = 1, max(2500, 1000*groups)
	}
	synctest.Test(t, func(t *testing.T) {
		c := newPaced(t, groups)
		c.sync = !delegated
		var all []*session.Client
		var spaces []rfs.InodeID
		for i := range clients {
			if all = append(all, c.session(attr.Events{})); i == 0 || !spread {
				spaces = append(spaces, c.space(fmt.Sprint(i), i, attr.Birth{Spread: spread}))
			}
		}
		entries, inodes := c.counts()
		began, ctx := time.Now(), c.Ctx()
		metatest.OK(t, parallel.For(clients, clients, func(i int) error {
			return fillOwn(ctx, all[i], spaces[i%len(spaces)], i%len(spaces), threads, files)
		}))
		perSecond = float64(clients*files) / time.Since(began).Seconds()
		entriesNow, inodesNow := c.counts()
		shares = fmt.Sprintf("%.2f/N | %.2f/N", busiest(entries, entriesNow), busiest(inodes, inodesNow))
		if busiest(inodes, inodesNow) > 1.3 {
			t.Errorf("the groups have %v inodes", inodesNow)
		}
	})
	return perSecond, shares
}

func TestEightGroupsCarryMoreThanOne(t *testing.T) {
	if !testseed.Steps(false, true) {
		t.Skip("make test-seeds runs it")
	}
	for _, load := range []struct {
		name              string
		spread, delegated bool
	}{
		{"64 jobs, delegated", false, true}, {"a spread job, delegated", true, true},
		{"64 jobs, commands", false, false}, {"a spread job, commands", true, false},
	} {
		one, _ := fileRate(t, 1, load.spread, load.delegated)
		eight, shares := fileRate(t, 8, load.spread, load.delegated)
		t.Logf("| %s | %.0f | %.0f | %.2f | %s |", load.name, one, eight, eight/one, shares)
		if eight/one < 6.9 { // 9 of 64 jobs in one group allow 7.1
			t.Errorf("%s: 8 groups carry %.2f times as much as one", load.name, eight/one)
		}
	}
}

// Each further group reports the usage of its branches once a second, whatever the number of files.
func TestFurtherGroupsCostTheFirstNothingForAFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const seconds = 5
		c := newPaced(t, testseed.Steps(2, 8))
		c.sync = true
		cl, spaces := c.session(attr.Events{}), []rfs.InodeID{}
		for g := 1; g < len(c.groups); g++ {
			spaces = append(spaces, c.space(fmt.Sprint(g), g, attr.Birth{InGroup: true, Group: uint32(g)}))
		}
		for g := range spaces {
			metatest.OK(t, c.admin.SetQuota(c.Ctx(), attr.UserAccount(uint32(1001+g)), attr.Quota{Files: 1 << 24}))
		}
		time.Sleep(2 * time.Second)
		for _, each := range []int{0, 10, testseed.Steps(20, 100)} {
			before := c.groups[0].Stats().Entries
			for i := range seconds * each {
				for g, dir := range spaces {
					metatest.Must[attr.Attr](t)(cl.Mknod(c.Ctx(), dir, fmt.Sprint(each, ".", i), attr.MknodSpec{Mode: attr.TypeFile, UID: uint32(1001 + g)}))
				}
				time.Sleep(time.Second / time.Duration(each))
			}
			if each == 0 {
				time.Sleep(seconds * time.Second)
			}
			n := int(c.groups[0].Stats().Entries - before)
			t.Logf("| commands of the first group in %d s | %d files in %d further groups | %d |", seconds, seconds*each*len(spaces), len(spaces), n)
			if n > (seconds+2)*len(spaces)*min(each, 1) {
				t.Error("that is more than a loan, and a report each second, for each group that works")
			}
		}
	})
}

// countedClient returns a client whose requests are counted in calls.
func (c *paced) countedClient(calls *atomic.Int64) *session.Client {
	return c.clientBy(metatest.Tap(c.Transport("counted"), func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			calls.Add(1)
			return call(ctx, op, hdr, src, dst)
		}
	}))
}

func TestGroupsCostAnIdleMountNothing(t *testing.T) {
	idle := func(groups int) (n int64) {
		synctest.Test(t, func(t *testing.T) {
			c := newPaced(t, groups)
			var calls atomic.Int64
			cl := c.countedClient(&calls)
			metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "idle", attr.Events{}))
			for g := range groups {
				metatest.OK(t, fillOwn(c.Ctx(), cl, c.space(fmt.Sprint(g), 0, attr.Birth{InGroup: true, Group: uint32(g)}), 0, 1, 10))
			}
			time.Sleep(40 * time.Second) // more than a lease
			n = calls.Load()
			time.Sleep(time.Minute)
			n = calls.Load() - n
			t.Logf("| requests of an idle mount in a minute | groups that it has used: %d | %d |", groups, n)
		})
		return n
	}
	if one, many := idle(1), idle(testseed.Steps(2, 8)); many > one {
		t.Errorf("%d requests with several groups, and %d with one", many, one)
	}
}

// A client makes files in one group, each with a command, while the leader of another group dies.
func TestTheElectionsOfOtherGroupsCostNoTime(t *testing.T) {
	for _, x := range []struct{ works, dies uint32 }{{1, 0}, {0, 1}, {2, 1}}[:testseed.Steps(1, 3)] {
		synctest.Test(t, func(t *testing.T) {
			c := newStepped(t)
			dir := c.mkdir(rfs.RootInode, "dir", x.works)
			c.sync = true
			cl := c.clientNamed("worker")
			metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "worker", attr.Events{}))
			_, host := c.leaderOf(x.dies)
			var killer sync.WaitGroup
			var took []time.Duration
			const calm = 10
			for i := range calm + 40 {
				if i == calm {
					c.dead.Store(c.Replicas[host].Addr.Address, true)
					killer.Go(func() { c.Stop(host) })
				}
				began := time.Now()
				metatest.Must[attr.Attr](t)(cl.Mknod(c.Ctx(), dir, fmt.Sprint(i), attr.MknodSpec{Mode: attr.TypeFile}))
				took = append(took, time.Since(began))
				time.Sleep(100 * time.Millisecond)
			}
			killer.Wait()
			before, after := slices.Max(took[1:calm]), slices.Max(took[calm:])
			if t.Logf("%+v: the longest call takes %v before the kill, and %v after it", x, before, after); after > 2*before {
				t.Error("that is a pause")
			}
		})
	}
}

func TestOneGroupListsItsQuotasWithOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPaced(t, 1)
		var calls atomic.Int64
		cl := c.countedClient(&calls)
		metatest.Must[[]attr.Account](t)(cl.Accounts(c.Ctx())) // finds the leader
		before := calls.Load()
		metatest.Must[[]attr.Account](t)(cl.Accounts(c.Ctx()))
		if n := calls.Load() - before; n != 1 {
			t.Errorf("%d requests", n)
		}
	})
}
