package replica

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// lose stops the hosts of group 1, and gives it up.
func (c *stepped) lose() {
	c.T.Helper()
	for host := 3; host < 6; host++ {
		c.Stop(host)
	}
	metatest.OK(c.T, c.admin.RemoveLostGroup(c.Ctx(), 1))
	time.Sleep(2 * time.Second) // group 2 has heard of it
}

func TestAGroupThatOnlyTheAdministratorCannotReachIsNotLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		away := c.clientBy(metatest.Tap(c.Transport("away"), func(to transport.Addr, call metatest.Call) metatest.Call {
			if !slices.ContainsFunc(c.Addrs()[3:], func(a transport.Addr) bool { return attr.SameAddr(a, to) }) {
				return call
			}
			return func(context.Context, wire.Op, []byte, transport.Buf, transport.Buf) (transport.Reply, error) {
				return transport.Reply{}, transport.ErrBroken
			}
		}))
		for range 2 { // the second time, the leader has heard no report yet
			if err := away.RemoveLostGroup(c.Ctx(), 1); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "reports to group 0") {
				t.Fatal(err)
			}
			_, host := c.leaderOf(0)
			c.Stop(host)
			c.Start(host, false)
		}
		c.lose()
	})
}

// A group that goes on from a backup has the sessions of that time ended.
func TestARemovedGroupEndsNoSessionAndHasNoInodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		c.mkdir(c.mkdir(rfs.RootInode, "lost", 1), "in", 1)
		time.Sleep(time.Second)
		old, _ := c.leaderOf(1)
		report := groupstate.Of(old.st).Report()
		report.Cluster, report.Silent = metatest.ClusterID[:], report.GetJoined()
		c.lose()
		first, _ := c.leaderOf(0)
		rep := first.lead.Load().peers.Serve(c.Ctx(), (&grouppb.Query{Op: &grouppb.Query_Follow{Follow: report}}).Wrap().GetGroup())
		time.Sleep(10 * time.Second)
		if rep.GetStatus() != 0 || len(report.GetSilent()) == 0 || c.admin.Session() == 0 {
			t.Fatalf("after the report %v, the session is %d: %v", report, c.admin.Session(), rep)
		}
		if fs := metatest.Must[attr.Statfs](t)(c.admin.Statfs(c.Ctx())); fs.Inodes != 2 {
			t.Errorf("the root and a stub count as %d inodes", fs.Inodes)
		}
	})
}

func TestNoQuotaOrTrashWaitsForALostGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		op := &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(time.Hour)}}
		metatest.Must[*metapb.SubtreeReply](t)(c.admin.ChangeSubtree(c.Ctx(), &metapb.SubtreeCommand{Dir: uint64(rfs.RootInode), Op: op}))
		homes := map[uint32]rfs.InodeID{0: c.mkdir(rfs.RootInode, "0", 0), 2: c.mkdir(rfs.RootInode, "2", 2)}
		for _, dir := range homes {
			metatest.OK(t, c.admin.SetQuota(c.Ctx(), dir, attr.Quota{Files: 100}))
			c.mkdir(dir, "stays", 1)
			c.mkdir(dir, "trashed", 1)
			metatest.Must[attr.Attr](t)(c.admin.Rmdir(c.Ctx(), dir, "trashed"))
		}
		want := func(files int64, borders int) {
			t.Helper()
			for group, dir := range homes {
				r, _ := c.leaderOf(group)
				stubs := slices.DeleteFunc(metatest.Must[[]rfs.InodeID](t)(groupstate.Of(r.st).Stubs()), func(ino rfs.InodeID) bool { return ino == homes[2] })
				if is := metatest.Must[attr.Account](t)(c.admin.Usage(c.Ctx(), dir)); is.Used.Files != files || len(stubs) != borders {
					t.Errorf("group %d counts %d files, and has the stubs %v", group, is.Used.Files, stubs)
				}
			}
		}
		time.Sleep(2 * time.Second) // the branches have reported
		want(2, 2)
		c.lose()
		want(1, 1)
	})
}

func TestAJobOfALostGroupGetsANewSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		groups := map[string]uint32{"a": 0, "b": 2}
		for name := range groups {
			metatest.Must[attr.JobSpace](t)(c.admin.CreateJob(c.Ctx(), attr.JobSpec{Name: name, Birth: bornIn(1).Birth}))
		}
		c.lose()
		for name, group := range groups {
			x := metatest.Must[attr.JobSpace](t)(c.admin.CreateJob(c.Ctx(), attr.JobSpec{Name: name, Birth: bornIn(group).Birth}))
			c.mkdir(x.Inode, "out", group)
		}
		c.Eventually("the old spaces are gone", func() bool { return len(metatest.Must[[]attr.JobSpace](t)(c.admin.Jobs(c.Ctx(), ""))) == 2 })
		if jobs := metatest.Must[attr.Attr](t)(c.admin.Lookup(c.Ctx(), rfs.RootInode, "jobs")); !c.hasJob("a") || !c.hasJob("b") || jobs.Nlink != 4 || jobs.Size != 2 {
			t.Errorf("/jobs is %+v", jobs)
		}
	})
}

// The client reaches a group that runs, and that is cut off from the first one and from the administrator.
func TestAClientLeavesARemovedGroupThatStillAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStepped(t)
		dir := c.mkdir(rfs.RootInode, "cut", 1)
		cl := c.session(attr.Events{})
		metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), dir, "early", 0o755, 0, 0))
		for _, a := range c.Addrs()[3:] {
			c.apart.Store(a.Address, true)
		}
		metatest.OK(t, c.admin.RemoveLostGroup(c.Ctx(), 1))
		time.Sleep(5 * time.Second)
		if _, err := cl.Mkdir(c.Ctx(), dir, "late", 0o755, 0, 0); !errors.Is(err, rfs.ErrStale) {
			t.Errorf("mkdir in the removed group: %v", err)
		}
	})
}
