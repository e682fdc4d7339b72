package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
	"rfs/transport"
	"rfs/transport/wire"
)

// grouped is a cluster of three hosts with one replica each: host i has group i.
type grouped struct {
	*cluster
	admin *Client
}

func withGroups(t *testing.T, test func(t *testing.T, c *grouped)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &grouped{}
		c.cluster = began(t, 1, func(o *replica.Options) {
			o.TargetLease = 6 * time.Second
			if c.cluster != nil {
				o.First = c.Addrs()[:1]
			}
		})
		c.admin = c.client()
		for range 2 {
			host := c.Replicas[c.Add(true)].Addr
			metatest.Must[attr.Group](t)(c.admin.AddGroup(c.Ctx(), host))
		}
		test(t, c)
	})
}

func (c *grouped) mkdir(cl *Client, dir rfs.InodeID, name string, b attr.Birth) attr.Attr {
	c.T.Helper()
	return metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, name, attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: b}))
}

// born makes a directory with the name of its group.
func (c *grouped) born(cl *Client, dir rfs.InodeID, group uint32) rfs.InodeID {
	c.T.Helper()
	return c.mkdir(cl, dir, fmt.Sprint(group), attr.Birth{InGroup: true, Group: group}).Inode
}

func (c *grouped) touch(cl *Client, dir rfs.InodeID, name string) (attr.Attr, error) {
	return cl.Mknod(c.Ctx(), dir, name, attr.MknodSpec{Mode: attr.TypeFIFO | 0o644})
}

func (c *grouped) groupOf(ino rfs.InodeID) uint32 {
	c.T.Helper()
	return metatest.Must[uint32](c.T)(c.admin.GroupOf(c.Ctx(), ino))
}

func (c *grouped) names(cl *Client, dir rfs.InodeID) (names []string) {
	c.T.Helper()
	list, _, err := cl.Readdir(c.Ctx(), dir, 0, 0, false)
	metatest.OK(c.T, err)
	for _, e := range list {
		names = append(names, e.Name)
	}
	slices.Sort(names)
	return names
}

// tops returns the names in the root of a further group.
func (c *grouped) tops(group uint32) []string {
	return c.names(metatest.Must[*Client](c.T)(c.admin.Group(c.Ctx(), group)), rfs.RootInode)
}

func wantError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

func TestABorderLooksLikeAnyDirectory(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		a, b := c.session(attr.Events{}), c.session(attr.Events{})
		outer := c.mkdir(a, rfs.RootInode, "outer", attr.Birth{}).Inode
		top := c.born(a, outer, 1)
		below := c.mkdir(a, top, "below", attr.Birth{}).Inode
		if got := []uint32{c.groupOf(outer), c.groupOf(top), c.groupOf(below)}; !slices.Equal(got, []uint32{0, 1, 1}) {
			t.Errorf("groups %v", got)
		}
		metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), top, attr.SetAttr{Mode: new(uint32(0o711))}))
		found := metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), outer, "1"))
		list, _, err := b.Readdir(c.Ctx(), outer, 0, 0, true)
		metatest.OK(t, err)
		for _, got := range []*attr.Attr{&found, list[0].Attr} {
			if got.Inode != top || got.Mode != attr.TypeDir|0o711 || got.Nlink != 3 || got.Parent != outer {
				t.Errorf("the border is %+v", got)
			}
		}
		if up := metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), top, "..")); up.Inode != outer || up.Nlink != 3 {
			t.Errorf(".. is %+v", up)
		}

		metatest.OK(t, a.Rename(c.Ctx(), outer, "1", rfs.RootInode, "moved", 0))
		c.Eventually("new parent", func() bool {
			return metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), top, "..")).Inode == rfs.RootInode
		})
		_, err = b.Rmdir(c.Ctx(), rfs.RootInode, "moved")
		wantError(t, "rmdir of a border with an entry", err, rfs.ErrNotEmpty)
		metatest.Must[attr.Attr](t)(a.Rmdir(c.Ctx(), top, "below"))
		metatest.Must[attr.Attr](t)(b.Rmdir(c.Ctx(), rfs.RootInode, "moved"))
		_, err = a.Lookup(c.Ctx(), rfs.RootInode, "moved")
		wantError(t, "look-up of the removed border", err, rfs.ErrNotFound)
		if left := c.tops(1); len(left) > 0 {
			t.Errorf("group 1 still has %v", left)
		}
	})
}

func TestNamesDoNotMoveBetweenGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		one := c.born(cl, rfs.RootInode, 1)
		two := c.born(cl, one, 2)
		f := metatest.Must[attr.Attr](t)(c.touch(cl, one, "f"))
		for _, to := range []rfs.InodeID{rfs.RootInode, two} {
			wantError(t, "rename", cl.Rename(c.Ctx(), one, "f", to, "g", 0), rfs.ErrCrossDevice)
			_, err := cl.Link(c.Ctx(), f.Inode, to, "g")
			wantError(t, "link", err, rfs.ErrCrossDevice)
		}
		_, err := cl.Mknod(c.Ctx(), one, "x", attr.MknodSpec{Mode: attr.TypeDir, Birth: attr.Birth{InGroup: true, Group: 7}})
		wantError(t, "mkdir in a group that does not exist", err, rfs.ErrInvalid)
	})
}

func TestWorkInAFurtherGroupCostsTheFirstNoCommand(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		top := c.born(cl, rfs.RootInode, 1)
		work := func(prefix string) {
			for i := range 500 {
				metatest.Must[attr.Attr](t)(c.touch(cl, top, fmt.Sprint(prefix, i)))
				metatest.OK(t, cl.Settle(c.Ctx(), top))
			}
		}
		work("a")
		before := c.Replicas[0].R.Stats().Proposals
		work("b")
		// Group 1 reports the usage of the owner once a second.
		if n := c.Replicas[0].R.Stats().Proposals - before; n > 5 {
			t.Errorf("500 files have cost the first group %d commands", n)
		}
	})
}

func TestAGroupThatIsDownStopsOnlyItsOwnDirectories(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{Lost: func(err error) { t.Error(err) }})
		one, two := c.born(cl, rfs.RootInode, 1), c.born(cl, rfs.RootInode, 2)
		metatest.Must[attr.Attr](t)(c.touch(cl, one, "f"))
		metatest.OK(t, cl.Settle(c.Ctx(), one))
		c.Stop(1)
		other := c.session(attr.Events{})
		_, _, err := other.Readdir(c.CtxFor(5*time.Minute), one, 0, 0, false)
		wantError(t, "listing in the group", err, rfs.ErrUnavailable)
		_, err = other.Rmdir(c.CtxFor(time.Minute), rfs.RootInode, "1")
		wantError(t, "rmdir of its border", err, rfs.ErrUnavailable)
		metatest.Must[attr.Attr](t)(c.touch(cl, two, "g"))
		_, _, err = other.Readdir(c.CtxFor(time.Minute), rfs.RootInode, 0, 0, true)
		wantError(t, "listing with the attributes of its border", err, rfs.ErrUnavailable)
		if list, _, err := other.Readdir(paging.SkipBorders(c.Ctx()), rfs.RootInode, 0, 0, true); err != nil || len(list) != 2 || list[0].Attr != nil {
			t.Errorf("the root has %v, %v", list, err)
		}
		c.Start(1, true)
		if got := c.names(other, one); !slices.Equal(got, []string{"f"}) {
			t.Errorf("the group has %v", got)
		}
	})
}

// A new leader knows the other groups only from the first one.
func TestAGroupWithoutTheTableWaitsToPlaceADirectory(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		top := c.born(cl, rfs.RootInode, 1)
		c.born(cl, top, 2)
		c.Stop(0)
		c.Stop(1)
		c.Start(1, false)
		made := make(chan error)
		go func() {
			_, err := cl.Mknod(c.Ctx(), top, "d", attr.MknodSpec{Mode: attr.TypeDir, Birth: attr.Birth{InGroup: true, Group: 2}})
			made <- err
		}()
		time.Sleep(5 * time.Second)
		c.Start(0, false)
		metatest.OK(t, <-made)
	})
}

func TestAChangeWaitsForEarlierOnesInOtherGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		one, two := c.born(cl, rfs.RootInode, 1), c.born(cl, rfs.RootInode, 2)
		for i := range 4 { // both directories are delegated afterwards
			metatest.Must[attr.Attr](t)(c.touch(cl, two, fmt.Sprint(i)))
			metatest.Must[attr.Attr](t)(c.touch(cl, one, fmt.Sprint(i)))
		}
		c.Stop(1)
		metatest.Must[attr.Attr](t)(c.touch(cl, one, "result"))
		_, err := cl.Mknod(c.CtxFor(time.Minute), two, "done", attr.MknodSpec{Mode: attr.TypeFIFO})
		wantError(t, "a change behind an unreported one", err, context.DeadlineExceeded)
		c.Start(1, true)
		metatest.Must[attr.Attr](t)(c.touch(cl, two, "done"))
		if got := c.names(c.session(attr.Events{}), one); !slices.Contains(got, "result") {
			t.Errorf("group 1 has %v", got)
		}
	})
}

func TestAnEvictedSessionEndsInAllGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		lost := make(chan error, 2)
		a, b := c.session(attr.Events{Lost: func(err error) { lost <- err }}), c.session(attr.Events{})
		top := c.born(a, rfs.RootInode, 1)
		f := metatest.Must[attr.Attr](t)(c.touch(a, top, "f")).Inode
		lock := attr.LockSpec{Type: attr.WriteLock, Flock: true, Owner: 1}
		metatest.OK(t, a.Lock(c.Ctx(), f, lock, false))
		wantError(t, "a second lock", b.Lock(c.Ctx(), f, lock, false), rfs.ErrWouldBlock)
		metatest.OK(t, c.admin.Evict(c.Ctx(), a.Session()))
		metatest.OK(t, b.Lock(c.Ctx(), f, lock, true))
		wantError(t, "the loss", <-lost, attr.ErrEvicted)

		metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "again", attr.Events{}))
		metatest.OK(t, b.CloseSession(c.Ctx()))
		metatest.OK(t, a.Lock(c.Ctx(), f, lock, false))
		if len(lost) > 0 {
			t.Error("the loss was reported twice")
		}
	})
}

func TestAQuotaCountsFilesInAllGroups(t *testing.T) {
	const limit = 300
	for _, ofUser := range []bool{false, true} {
		withGroups(t, func(t *testing.T, c *grouped) {
			cl := c.session(attr.Events{})
			outer := c.mkdir(cl, rfs.RootInode, "outer", attr.Birth{}).Inode
			account := outer
			if ofUser {
				account = attr.UserAccount(7)
			}
			metatest.OK(t, c.admin.SetQuota(c.Ctx(), account, attr.Quota{Files: limit}))
			one := c.born(cl, outer, 1)
			dirs := []rfs.InodeID{outer, one, c.born(cl, one, 2)}
			time.Sleep(2 * time.Second) // all have heard of the limit
			made, err := 0, error(nil)
			for ; err == nil && made < 2*limit; made++ {
				_, err = cl.Mknod(c.Ctx(), dirs[made/70%3], fmt.Sprint("f", made), attr.MknodSpec{Mode: attr.TypeFIFO, UID: 7})
			}
			wantError(t, "the last file", err, rfs.ErrQuota)
			c.Eventually("full account", func() bool {
				return metatest.Must[attr.Account](t)(cl.Usage(c.Ctx(), account)).Used.Files == limit
			})
			if made--; made < limit-len(dirs) || made > limit {
				t.Errorf("%d files fit a limit of %d", made, limit)
			}
		})
	}
}

func TestSpacesOfJobsGoToAllGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl, in := c.session(attr.Events{}), map[uint32]int{}
		for i := range uint32(12) {
			x := metatest.Must[attr.JobSpace](t)(c.admin.CreateJob(c.Ctx(), attr.JobSpec{Name: fmt.Sprint(i), UID: i, Limit: attr.Quota{Files: 100}}))
			in[x.Group]++
			metatest.Must[attr.Attr](t)(c.touch(cl, x.Inode, "f"))
			metatest.OK(t, cl.Settle(c.Ctx(), x.Inode))
		}
		if min(in[0], in[1], in[2]) < 3 {
			t.Errorf("spaces in each group: %v", in)
		}
		for _, x := range metatest.Must[[]attr.JobSpace](t)(c.admin.Jobs(c.Ctx(), "")) {
			if x.Used.Files != 2 || x.Limit.Files != 100 || x.Group != c.groupOf(x.Inode) {
				t.Errorf("space %+v", x)
			}
			metatest.Must[attr.JobSpace](t)(c.admin.EndJob(c.Ctx(), x.Name, 0))
		}
		c.Eventually("end of the spaces", func() bool {
			return c.Replicas[1].R.Guests()[1].Stats().Inodes+c.Replicas[2].R.Guests()[2].Stats().Inodes == 2
		})
	})
}

func TestTheClientsOfASpreadJobGetDifferentGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		x := metatest.Must[attr.JobSpace](t)(c.admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "big", Birth: attr.Birth{Spread: true}}))
		in := map[uint32]int{}
		for node := range 6 {
			cl := c.session(attr.Events{})
			groups := map[uint32]bool{}
			for rank := range 4 {
				dir := c.mkdir(cl, x.Inode, fmt.Sprint(node, ".", rank), attr.Birth{}).Inode
				metatest.Must[attr.Attr](t)(c.touch(cl, dir, "f"))
				groups[c.groupOf(dir)] = true
				in[c.groupOf(dir)]++
			}
			if len(groups) != 1 {
				t.Errorf("node %d has directories in the groups %v", node, groups)
			}
			metatest.OK(t, cl.CloseSession(c.Ctx()))
		}
		if in[0] != 8 || in[1] != 8 || in[2] != 8 {
			t.Errorf("directories in each group: %v", in)
		}
		c.Eventually("usage of all groups", func() bool {
			return metatest.Must[[]attr.JobSpace](t)(c.admin.Jobs(c.Ctx(), "big"))[0].Used.Files == 1+6*4*2
		})
		metatest.Must[attr.JobSpace](t)(c.admin.EndJob(c.Ctx(), "big", 0))
		c.Eventually("end of the space", func() bool { return len(c.tops(1))+len(c.tops(2)) == 0 })
	})
}

func TestAGroupIsRemovedOnlyWhenItIsEmpty(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{Lost: func(err error) { t.Error(err) }})
		metatest.Must[attr.Attr](t)(c.touch(cl, c.born(cl, rfs.RootInode, 1), "f"))
		wantError(t, "removal of an active group", c.admin.RemoveGroup(c.Ctx(), 1), rfs.ErrInvalid)
		metatest.OK(t, c.admin.DrainGroup(c.Ctx(), 1, false))
		time.Sleep(10 * time.Second)
		wantError(t, "removal of a group with a file", c.admin.RemoveGroup(c.Ctx(), 1), rfs.ErrNotEmpty)
		_, err := cl.Mknod(c.Ctx(), rfs.RootInode, "x", attr.MknodSpec{Mode: attr.TypeDir, Birth: attr.Birth{InGroup: true, Group: 1}})
		wantError(t, "mkdir in a draining group", err, rfs.ErrInvalid)

		top := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, "1")).Inode
		metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), top, "f"))
		metatest.Must[attr.Attr](t)(cl.Rmdir(c.Ctx(), rfs.RootInode, "1"))
		c.Eventually("removal", func() bool { return c.admin.RemoveGroup(c.Ctx(), 1) == nil })
		c.Eventually("deletion of its replica", func() bool { return len(c.Replicas[1].R.Guests()) == 0 })
		_, err = cl.Getattr(c.Ctx(), top)
		wantError(t, "getattr in the removed group", err, rfs.ErrStale)
		metatest.Must[attr.Attr](t)(c.touch(cl, c.born(cl, rfs.RootInode, 2), "g"))
	})
}

func TestGroupsAreSpreadOverDomainsAndLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		racks := map[transport.Addr]string{}
		c := began(t, 5, func(o *replica.Options) {
			o.TargetLease, racks[o.Addr] = 6*time.Second, fmt.Sprint("rack", len(racks)%3)
			o.Domain = racks[o.Addr] + "/" + o.Addr.Address
		})
		cl, leaders := c.client(), map[transport.Addr]bool{c.Replicas[c.Leader()].Addr: true}
		for range 4 {
			g := metatest.Must[attr.Group](t)(cl.AddGroup(c.Ctx()))
			r := g.Replicas
			if len(r) != 3 || len(slices.Compact(slices.Sorted(slices.Values([]string{racks[r[0]], racks[r[1]], racks[r[2]]})))) != 3 {
				t.Fatalf("group %d is on %v", g.Number, r)
			}
			leaders[r[0]] = true
			c.Eventually("preferred leader", func() bool {
				i := slices.Index(c.Addrs(), r[0])
				return c.Replicas[i].R.Guests()[g.Number].Stats().Leads
			})
		}
		if len(leaders) != 5 {
			t.Errorf("5 groups have their leaders on %v", leaders)
		}
	})
}

func TestAnEarlierReleaseGetsNoBackupOfOneGroup(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		_, err := c.admin.admin(c.Ctx(), &metapb.AdminRequest{Kind: &metapb.AdminRequest_Backup{Backup: &metapb.Backup{Id: 1}}})
		wantError(t, "backup", err, rfs.ErrUnsupported)
	})
}

func TestALoweredQuotaTakesRoomBackFromAllGroups(t *testing.T) {
	for _, ofUser := range []bool{false, true} {
		withGroups(t, func(t *testing.T, c *grouped) {
			cl := c.client(func(cfg *Config) { cfg.SyncNames = true })
			metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "test", attr.Events{}))
			outer := c.mkdir(cl, rfs.RootInode, "outer", attr.Birth{}).Inode
			account := outer
			if ofUser {
				account = attr.UserAccount(7)
			}
			limit := func(files int64) {
				metatest.OK(t, c.admin.SetQuota(c.Ctx(), account, attr.Quota{Files: files}))
				time.Sleep(2 * time.Second)
			}
			limit(1 << 20)
			top := c.born(cl, outer, 1)
			create := func(name string) error {
				_, err := cl.Mknod(c.Ctx(), top, name, attr.MknodSpec{Mode: attr.TypeFIFO, UID: 7})
				return err
			}
			for i := range 10 {
				metatest.OK(t, create(fmt.Sprint(i)))
			}
			limit(5)
			wantError(t, "a file beyond the new limit", create("more"), rfs.ErrQuota)
			metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), top, "0"))
			time.Sleep(2 * time.Second)
			wantError(t, "a file in the place of another", create("again"), rfs.ErrQuota)
			limit(20)
			metatest.OK(t, create("fits"))
		})
	}
}

// Only the first group knows why a session has ended.
func TestAnEvictionIsKnownAsOneWhicheverGroupTellsFirst(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		var late atomic.Bool
		cl := c.client(func(cfg *Config) {
			cfg.Transport = metatest.Tap(cfg.Transport, func(to transport.Addr, call metatest.Call) metatest.Call {
				return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
					rep, err := call(ctx, op, hdr, src, dst)
					if to == c.Addrs()[0] && rep.Status == wire.StatusSessionLost && !late.Swap(true) {
						<-ctx.Done()
						return transport.Reply{}, ctx.Err()
					}
					return rep, err
				}
			})
		})
		lost := make(chan error, 1)
		id := metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "test", attr.Events{Lost: func(err error) { lost <- err }}))
		metatest.Must[attr.Attr](t)(c.touch(cl, c.born(cl, rfs.RootInode, 1), "f"))
		metatest.OK(t, c.admin.Evict(c.Ctx(), id))
		wantError(t, "the loss", <-lost, attr.ErrEvicted)
	})
}

func TestAnotherReplicaIsPreferredWhenThePreferredOneIsRemoved(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		g, host := metatest.Must[*Client](t)(c.admin.Group(c.Ctx(), 1)), c.Replicas[c.Add(true)].Addr
		for _, a := range []transport.Addr{c.Addrs()[2], host} {
			metatest.Must[uint64](t)(g.AddMember(c.Ctx(), a))
		}
		metatest.OK(t, g.RemoveMember(c.Ctx(), 1))
		c.Eventually("preferred host without other groups to lead", func() bool {
			table := metatest.Must[*grouppb.Table](t)(c.admin.groups.Refresh(c.Ctx()))
			return attr.AddrFromPB(table.Find(1).GetPreferred()) == host
		})
	})
}

func TestNobodyRemovesTheSourceOfARenameUnderADelegation(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		a, b := c.session(attr.Events{}), c.session(attr.Events{})
		dir := c.mkdir(a, rfs.RootInode, "dir", attr.Birth{}).Inode
		c.born(a, dir, 1)
		source := c.mkdir(a, dir, "new", attr.Birth{}).Inode
		c.Stop(1)
		renamed := make(chan error)
		go func() { renamed <- a.Rename(c.CtxFor(time.Hour), dir, "new", dir, "1", 0) }()
		time.Sleep(time.Second)
		for _, in := range []rfs.InodeID{dir, source} { // b asks for delegations
			for range 8 {
				metatest.Must[attr.Attr](t)(c.touch(b, in, "f"))
				metatest.Must[attr.Attr](t)(b.Unlink(c.Ctx(), in, "f"))
			}
		}
		metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, "new"))
		_, err := b.Rmdir(c.CtxFor(5*time.Second), dir, "new")
		wantError(t, "rmdir of the source", err, rfs.ErrUnavailable)
		c.Start(1, true)
		metatest.OK(t, <-renamed)
	})
}

// A host may still have a store from an earlier cluster with the same key.
func TestTheGroupOfAnotherClusterDoesNotJoin(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		other := rfs.UUID{9}
		r := &grouppb.Report{Cluster: other[:], Self: &grouppb.Self{Number: 5, Blocks: []uint32{140}, Serves: true}}
		_, err := c.admin.service.Query(c.Ctx(), (&grouppb.Query{Op: &grouppb.Query_Follow{Follow: r}}).Wrap(), 0)
		if all := metatest.Must[[]attr.Group](t)(c.admin.Groups(c.Ctx())); err == nil || len(all) != 3 {
			t.Errorf("the report gets %v, and the groups are %v", err, all)
		}
	})
}

func TestAClientThatRestsIsCalledWhenItsGroupNeedsIt(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		a, b := c.session(attr.Events{Lost: func(err error) { t.Error(err) }}), c.session(attr.Events{})
		top := c.born(a, rfs.RootInode, 1)
		for round, meanwhile := range []func(){
			func() {},
			func() { c.Stop(1); c.Start(1, true) },
			func() { c.Stop(0); time.AfterFunc(time.Minute, func() { c.Start(0, false) }) },
		} {
			dir := c.mkdir(a, top, fmt.Sprint(round), attr.Birth{}).Inode
			for i := range 4 { // the directory is delegated afterwards
				metatest.Must[attr.Attr](t)(c.touch(a, dir, fmt.Sprint(i)))
			}
			c.names(b, top)
			time.Sleep(40 * time.Second)
			meanwhile()
			if got := c.names(b, dir); len(got) != 4 {
				t.Errorf("round %d: %v", round, got)
			}
			time.Sleep(time.Second)
		}
		time.Sleep(40 * time.Second) // a session that the group had given up on would have ended
	})
}

func TestAClientThatRestsHearsOfANewLimit(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl, spec := c.session(attr.Events{}), attr.MknodSpec{Mode: attr.TypeFIFO, UID: 7}
		top := c.born(cl, rfs.RootInode, 1)
		for i := range 4 {
			metatest.Must[attr.Attr](t)(cl.Mknod(c.Ctx(), top, fmt.Sprint(i), spec))
		}
		time.Sleep(40 * time.Second)
		metatest.OK(t, c.admin.SetQuota(c.Ctx(), attr.UserAccount(7), attr.Quota{Files: 4}))
		time.Sleep(2 * time.Second)
		_, err := cl.Mknod(c.Ctx(), top, "more", spec)
		wantError(t, "a file beyond the limit", err, rfs.ErrQuota)
	})
}

func TestAClientThatCannotReachAGroupDoesNotBlockItForEver(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		var cut atomic.Bool
		a := c.client(func(cfg *Config) {
			cfg.Transport = metatest.Tap(cfg.Transport, func(to transport.Addr, call metatest.Call) metatest.Call {
				return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
					if to == c.Addrs()[1] && cut.Load() {
						return transport.Reply{}, transport.ErrBroken
					}
					return call(ctx, op, hdr, src, dst)
				}
			})
		})
		lost := make(chan error, 1)
		metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "test", attr.Events{Lost: func(err error) { lost <- err }}))
		top := c.born(a, rfs.RootInode, 1)
		for i := range 4 {
			metatest.Must[attr.Attr](t)(c.touch(a, top, fmt.Sprint(i)))
		}
		metatest.OK(t, a.Settle(c.Ctx(), top))
		cut.Store(true)
		c.names(c.session(attr.Events{}), top)
		wantError(t, "the loss", <-lost, rfs.ErrSessionLost)
	})
}

func TestTheCachesOfAllGroupsHaveOneBound(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		const names = 32
		for range 2 {
			metatest.Must[attr.Group](t)(c.admin.AddGroup(c.Ctx(), c.Addrs()[1]))
		}
		cl := c.client(func(cfg *Config) { cfg.Names = names })
		metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "test", attr.Events{}))
		for group := range uint32(5) {
			top := c.born(cl, rfs.RootInode, group)
			for i := range names {
				metatest.Must[attr.Attr](t)(c.touch(cl, top, fmt.Sprint(i)))
			}
		}
		c.Eventually("smaller caches", func() bool {
			fill := 0.0
			for _, g := range cl.groups.all() {
				fill += g.names.Fill()
			}
			return fill <= maxFill
		})
	})
}

// A recall would wait until the kernel has forgotten the directory's attributes.
func TestTheRemovalOfABorderRecallsNothingFromItsClient(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		var recalls atomic.Int64
		cl := c.client(func(cfg *Config) {
			cfg.Transport = metatest.Tap(cfg.Transport, func(_ transport.Addr, call metatest.Call) metatest.Call {
				return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
					reply, err := call(ctx, op, hdr, src, dst)
					if rep := new(metapb.Response); op == wire.OpEvents && proto.Unmarshal(reply.Header, rep) == nil {
						recalls.Add(int64(len(rep.GetEvents())))
					}
					return reply, err
				}
			})
		})
		metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "test", attr.Events{}))
		top := c.born(cl, rfs.RootInode, 1)
		for range 4 {
			metatest.Must[attr.Attr](t)(c.touch(cl, top, "f"))
			metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), top, "f"))
		}
		if cl.KeepAttr(new(metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), top)))) == 0 {
			t.Fatal("the directory is not delegated")
		}
		metatest.Must[attr.Attr](t)(cl.Rmdir(WithChecked(c.Ctx(), Checked{Inode: top}), rfs.RootInode, "1"))
		if n := recalls.Load(); n > 0 {
			t.Errorf("%d recalls", n)
		}
	})
}

func TestARenameChangesTheCtimeOfABorder(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		born := c.mkdir(cl, rfs.RootInode, "old", attr.Birth{InGroup: true, Group: 1})
		ctime := func() int64 { return metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), born.Inode)).Ctime }
		time.Sleep(time.Second)
		before := ctime()
		metatest.OK(t, cl.Rename(c.Ctx(), rfs.RootInode, "old", rfs.RootInode, "new", 0))
		if after := ctime(); before != born.Ctime || after < before+int64(time.Second) {
			t.Errorf("the ctime is %d at birth, %d before the rename, and %d after it", born.Ctime, before, after)
		}
	})
}

// A lock that the first session kept any longer would be in the way of the third.
func TestALockInAFurtherGroupOutlastsTwoDeathsInARow(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		dead := c.session(attr.Events{})
		res, err := dead.Create(c.Ctx(), c.born(dead, rfs.RootInode, 1), "f", attr.CreateSpec{Mode: 0o644})
		metatest.OK(t, err)
		f, lock := res.Attr.Inode, attr.LockSpec{Type: attr.WriteLock, Flock: true, Owner: 1}
		other := c.session(attr.Events{})
		wantError(t, "the first lock", dead.Lock(c.Ctx(), f, lock, false), nil)
		wantError(t, "another client's lock", other.Lock(c.Ctx(), f, lock, false), rfs.ErrWouldBlock)
		for range 2 {
			next, id := c.session(attr.Events{}), dead.Session()
			_, err := next.Map(c.Ctx(), 0) // it has the cluster's version
			metatest.OK(t, err)
			if locked, _, err := next.Adopt(c.Ctx(), f, false, []attr.LockSpec{lock}, []rfs.SessionID{id}); !locked {
				t.Fatalf("the lock of session %d is lost: %v", id, err)
			}
			metatest.OK(t, next.EndKilled(c.Ctx(), id, dead.Nonce()))
			dead = next
		}
		lock.Type = attr.Unlock
		metatest.OK(t, dead.Lock(c.Ctx(), f, lock, false))
		lock.Type = attr.WriteLock
		wantError(t, "a lock after the successor's unlock", other.Lock(c.Ctx(), f, lock, false), nil)
	})
}
