package dircache_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A directory with files gets a quota while a client has it delegated. The files are counted, and so is what the
// client makes there afterwards.
func TestQuotaOfADirectoryInUse(t *testing.T) { synctest.Test(t, testQuotaOfADirectoryInUse) }

func testQuotaOfADirectoryInUse(t *testing.T) {
	c := began(t, 1, nil)
	cl, admin := c.session(attr.Events{}), c.client()
	dir := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0)).Inode
	sub := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	touch := func(in rfs.InodeID, name string) error {
		_, err := cl.Mknod(c.Ctx(), in, name, attr.MknodSpec{Mode: attr.TypeFile | 0o644})
		return err
	}
	for i := range 10 {
		metatest.OK(t, touch(sub, fmt.Sprint("f", i)))
	}
	if _, err := admin.Usage(c.Ctx(), dir); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("usage without a quota: %v", err)
	}
	metatest.OK(t, admin.SetQuota(c.Ctx(), dir, attr.Quota{Bytes: 1 << 30, Files: 100}))
	c.Eventually("the files are counted", func() bool {
		return !metatest.Must[attr.Account](t)(admin.Usage(c.Ctx(), dir)).Counting
	})
	metatest.OK(t, touch(sub, "more"))
	a := metatest.Must[attr.Account](t)(cl.Usage(c.Ctx(), dir))
	if a.Used.Files != 13 || a.Limit != (attr.Quota{Bytes: 1 << 30, Files: 100}) {
		t.Errorf("%+v", a)
	}
	if a := metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), sub)); a.Account != dir {
		t.Errorf("the client has %v in account %v", sub, a.Account)
	}
	metatest.OK(t, admin.RemoveQuota(c.Ctx(), dir))
	if all := metatest.Must[[]attr.Account](t)(admin.Accounts(c.Ctx())); len(all) > 0 {
		t.Errorf("after its removal: %+v", all)
	}
}

// A grower writes to the root's account, and never reports its bytes.
type grower struct {
	*Client
	bytes atomic.Int64
}

// grow adds pieces of 32 MiB until it has n bytes, or one is refused.
func (g *grower) grow(t *testing.T, n int64) error {
	const piece = 32 << 20
	for g.bytes.Load() < n {
		g.bytes.Add(piece)
		if err := g.Grow(t.Context(), rfs.RootInode, piece, g.bytes.Load); err != nil {
			g.bytes.Add(-piece)
			return err
		}
	}
	return nil
}

func TestAFastWriterTakesFewReservations(t *testing.T) {
	for version, most := range map[placement.Version]uint64{placement.Version7: 400, placement.Version8: 12} {
		synctest.Test(t, func(t *testing.T) {
			c := beganAt(t, version)
			metatest.OK(t, c.client().SetQuota(c.Ctx(), rfs.RootInode, attr.Quota{Bytes: 1 << 40}))
			cl, _ := c.reader(attr.Events{})
			before := c.proposals()
			metatest.OK(t, (&grower{Client: cl}).grow(t, 32<<30))
			n := c.proposals() - before
			if t.Logf("version %d: %d commands for 32 GiB", version, n); n > most {
				t.Errorf("want at most %d", most)
			}
		})
	}
}

// Writers get the whole limit and no more, although a client has stopped with spare bytes under an earlier leader.
func TestAnIdleWriterKeepsNoSpace(t *testing.T) { synctest.Test(t, testAnIdleWriterKeepsNoSpace) }

func testAnIdleWriterKeepsNoSpace(t *testing.T) {
	const limit = 32 << 30
	c := began(t, 3, nil)
	metatest.OK(t, c.client().SetQuota(c.Ctx(), rfs.RootInode, attr.Quota{Bytes: limit}))
	var all [4]grower
	for i := range all {
		all[i].Client, _ = c.reader(attr.Events{})
	}
	metatest.OK(t, all[0].grow(t, 4<<30))
	refused := &grower{Client: c.session(attr.Events{})} // its last call is a fallocate that is too large
	metatest.Must[any](t)(refused.Map(c.Ctx(), 0))
	metatest.OK(t, refused.grow(t, 2<<30))
	if err := refused.Grow(c.Ctx(), rfs.RootInode, limit, func() int64 { return limit + 2<<30 }); err == nil {
		t.Fatal("a reservation beyond the limit")
	}
	c.Stop(c.Leader())
	var g errgroup.Group
	for i := 1; i < len(all); i++ {
		g.Go(func() error { return all[i].grow(t, limit) })
	}
	if err := g.Wait(); !errors.Is(err, rfs.ErrQuota) {
		t.Fatal(err)
	}
	over := func() int64 {
		return 2<<30 + all[0].bytes.Load() + all[1].bytes.Load() + all[2].bytes.Load() + all[3].bytes.Load() - limit
	}
	if over() < 0 {
		t.Errorf("writers are refused %d MiB below the limit", -over()>>20)
	}
	if all[0].grow(t, limit); over() > 5*attr.Slack.Bytes {
		t.Errorf("writers pass the limit by %d MiB", over()>>20)
	}
}

// A quota refuses many clients at once. Before it does, the service asks each client for its file sizes. One round of
// such questions must serve all refusals.
func TestRefusalsShareTheirRecalls(t *testing.T) { synctest.Test(t, testRefusalsShareTheirRecalls) }

func testRefusalsShareTheirRecalls(t *testing.T) {
	c := began(t, 1, nil)
	metatest.OK(t, c.client().SetQuota(c.Ctx(), rfs.RootInode, attr.Quota{Bytes: 1 << 30}))
	var asked atomic.Int64
	var all [101]*Client
	for i := range all {
		all[i] = c.session(attr.Events{SizeWanted: func(rfs.InodeID) { asked.Add(1) }})
		metatest.OK(t, all[i].Grow(t.Context(), rfs.RootInode, 1, func() int64 { return 1 }))
	}
	var g errgroup.Group
	for _, cl := range all {
		g.Go(func() error { return cl.Grow(t.Context(), rfs.RootInode, 1<<40, func() int64 { return 1 << 40 }) })
	}
	err := g.Wait()
	if n := int(asked.Load()); !errors.Is(err, rfs.ErrQuota) || n < len(all) || n > 3*len(all) {
		t.Errorf("%d recalls, and then %v", n, err)
	}
}

// A client answers a recall while it has bytes unreported, and then removes their file. Their reservation must not
// make the account seem full.
func TestBytesThatAreNeverReportedKeepNoSpace(t *testing.T) {
	const limit = 32 << 30
	synctest.Test(t, func(t *testing.T) {
		c := began(t, 1, nil)
		metatest.OK(t, c.client().SetQuota(c.Ctx(), rfs.RootInode, attr.Quota{Bytes: limit}))
		first, second := &grower{Client: c.session(attr.Events{})}, c.session(attr.Events{})
		metatest.Must[any](t)(first.Map(c.Ctx(), 0))
		fallocate := func(cl *Client, n int64) (err error) {
			for range 2 { // as client.FS does
				if err = cl.Grow(c.Ctx(), rfs.RootInode, n, func() int64 { return n }); err == nil {
					break
				}
			}
			return err
		}
		metatest.OK(t, first.grow(t, 4<<30))
		if err := fallocate(second, limit); !errors.Is(err, rfs.ErrQuota) {
			t.Fatalf("while 4 GiB are unreported: %v", err)
		}
		first.bytes.Store(0)
		if err := fallocate(second, limit); err != nil {
			t.Errorf("in an empty account: %v", err)
		}
	})
}
