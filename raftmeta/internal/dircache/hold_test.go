package dircache_test

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// Until the hold ends, a file that a rename replaced can still be opened by a client that has looked its name up
// before.
func TestRenameHold(t *testing.T) { synctest.Test(t, testRenameHold) }

func testRenameHold(t *testing.T) {
	c := began(t, 1, nil)
	a, b := c.session(attr.Events{}), c.session(attr.Events{})
	old := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644}))
	metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "tmp", attr.CreateSpec{Mode: 0o644}))
	held := metatest.Must[rfs.InodeID](t)(a.RenameHold(c.Ctx(), rfs.RootInode, "tmp", rfs.RootInode, "f", 0))
	if held != old.Attr.Inode {
		t.Fatalf("held %v, want %v", held, old.Attr.Inode)
	}
	metatest.Must[attr.OpenResult](t)(b.Open(c.Ctx(), held, attr.OpenRead))
	metatest.Must[attr.Attr](t)(a.CloseFile(c.Ctx(), held, attr.OpenRead, attr.CommitSpec{}))
	if at := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), held)); at.Nlink != 0 {
		t.Errorf("it has %d links", at.Nlink)
	}
	metatest.Must[attr.Attr](t)(b.CloseFile(c.Ctx(), held, attr.OpenRead, attr.CommitSpec{}))
	if _, err := b.Getattr(c.Ctx(), held); !errors.Is(err, rfs.ErrStale) && !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("after the last close: %v", err)
	}
	// A replaced file with another name, or one that is open, needs no hold.
	metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "tmp", attr.CreateSpec{Mode: 0o644, Open: attr.OpenRead}))
	metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "x", attr.CreateSpec{Mode: 0o644}))
	for _, to := range []string{"tmp", "new"} {
		if held := metatest.Must[rfs.InodeID](t)(a.RenameHold(c.Ctx(), rfs.RootInode, "x", rfs.RootInode, to, 0)); held != 0 {
			t.Errorf("rename to %s holds %v", to, held)
		}
		metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "x", attr.CreateSpec{Mode: 0o644}))
	}
	if _, err := a.RenameHold(c.Ctx(), rfs.RootInode, "x", rfs.RootInode, "f", attr.RenameNoReplace); !errors.Is(err, rfs.ErrExist) {
		t.Errorf("NOREPLACE: %v", err)
	}
}

// In a delegated directory a rename replaces a file without a command. The old file can be opened until the hold ends,
// and has no name.
func TestReplaceWithoutTheService(t *testing.T) { synctest.Test(t, testReplaceWithoutTheService) }

func testReplaceWithoutTheService(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	b, ctx := c.session(attr.Events{}), c.Ctx()
	file := func(name string) rfs.InodeID {
		return metatest.Must[attr.OpenResult](t)(a.Create(ctx, dir, name, attr.CreateSpec{Mode: 0o644})).Attr.Inode
	}
	old := file("f")
	metatest.OK(t, a.names.Backlog().Flush(ctx))
	entries := metatest.Must[attr.Attr](t)(a.Getattr(ctx, dir)).Size
	next := file("tmp")
	if err := a.Rename(ctx, dir, "tmp", dir, "f", attr.RenameNoReplace); !errors.Is(err, rfs.ErrExist) {
		t.Errorf("NOREPLACE: %v", err)
	}
	for _, name := range []string{"tmp", "f"} {
		metatest.Must[attr.Attr](t)(a.Lookup(ctx, dir, name))
	}
	metatest.Must[attr.Attr](t)(a.Getattr(ctx, dir))
	before := c.proposals()
	held := metatest.Must[rfs.InodeID](t)(a.RenameHold(ctx, dir, "tmp", dir, "f", 0))
	if n := c.proposals() - before; held != old || n > 0 {
		t.Fatalf("held %v, want %v; %d commands", held, old, n)
	}
	for _, cl := range []*Client{a, b} {
		if at := metatest.Must[attr.Attr](t)(cl.Getattr(ctx, old)); at.Nlink != 0 {
			t.Errorf("the old file has %d links", at.Nlink)
		}
		if at := metatest.Must[attr.Attr](t)(cl.Lookup(ctx, dir, "f")); at.Inode != next {
			t.Errorf("f is %v, want %v", at.Inode, next)
		}
		if at := metatest.Must[attr.Attr](t)(cl.Getattr(ctx, dir)); at.Size != entries {
			t.Errorf("the directory has %d entries, want %d", at.Size, entries)
		}
	}
	metatest.Must[attr.Attr](t)(a.CloseFile(ctx, held, attr.OpenRead, attr.CommitSpec{}))
	if _, err := b.Getattr(ctx, held); !errors.Is(err, rfs.ErrStale) {
		t.Errorf("after the hold: %v", err)
	}
}

// gap returns a transport that drops the first answer to a request with the name, and calls lost instead.
func gap(t transport.Transport, name string, lost func()) transport.Transport {
	var once sync.Once
	return metatest.Tap(t, func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			rep, err := call(ctx, op, hdr, src, dst)
			if bytes.Contains(hdr, []byte(name)) {
				once.Do(func() {
					lost()
					rep, err = transport.Reply{}, ctx.Err()
				})
			}
			return rep, err
		}
	})
}

// A client that gave up a rename does not keep the file that the rename held.
func TestRenameHoldThatIsGivenUp(t *testing.T) { synctest.Test(t, testRenameHoldThatIsGivenUp) }

func testRenameHoldThatIsGivenUp(t *testing.T) {
	c := began(t, 1, nil)
	ctx, giveUp := context.WithCancel(c.Ctx())
	a := c.client(func(cfg *session.Config) { cfg.Transport, cfg.SyncNames = gap(cfg.Transport, "tmp", giveUp), true })
	metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "a", attr.Events{}))
	b := c.session(attr.Events{})
	old := metatest.Must[attr.OpenResult](t)(b.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644})).Attr.Inode
	metatest.Must[attr.OpenResult](t)(b.Create(c.Ctx(), rfs.RootInode, "tmp", attr.CreateSpec{Mode: 0o644}))
	if _, err := a.RenameHold(ctx, rfs.RootInode, "tmp", rfs.RootInode, "f", 0); err == nil {
		t.Fatal("it was answered")
	}
	c.Eventually("the file that was replaced is gone", func() bool {
		_, err := b.Getattr(c.Ctx(), old)
		return errors.Is(err, rfs.ErrStale)
	})
}

// A client that gave up a rmdir does not know whether the directory is gone, and makes nothing in it without asking.
func TestRmdirThatIsGivenUp(t *testing.T) { synctest.Test(t, testRmdirThatIsGivenUp) }

func testRmdirThatIsGivenUp(t *testing.T) {
	c := began(t, 1, nil)
	ctx, giveUp := context.WithCancel(c.Ctx())
	dir := metatest.Must[attr.Attr](t)(c.session(attr.Events{}).Mkdir(c.Ctx(), rfs.RootInode, "gone", 0o755, 0, 0)).Inode
	a := c.client(func(cfg *session.Config) { cfg.Transport = gap(cfg.Transport, "gone", giveUp) })
	metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "a", attr.Events{}))
	for range firstNeed {
		metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile}))
		metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, "f"))
	}
	if !a.names.Has(dir) {
		t.Fatal("the directory is not delegated")
	}
	if _, err := a.Rmdir(ctx, rfs.RootInode, "gone"); err == nil {
		t.Fatal("it was answered")
	}
	c.Eventually("settled command", func() bool { return len(a.names.Changing()) == 0 })
	if _, err := a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile}); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("a file made in it: %v", err)
	}
}

func TestUnnamedFiles(t *testing.T) { synctest.Test(t, testUnnamedFiles) }

func testUnnamedFiles(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	before := metatest.Must[attr.Statfs](t)(cl.Statfs(c.Ctx())).Inodes
	make := func() rfs.InodeID {
		r := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "", attr.CreateSpec{Mode: 0o600, UID: 5, Open: attr.OpenWrite}))
		if r.Attr.Nlink != 0 || r.Attr.UID != 5 || !r.Created || r.Cache != attr.CacheReadWrite {
			t.Errorf("%+v", r)
		}
		return r.Attr.Inode
	}
	goes, stays := make(), make()
	metatest.Must[attr.Attr](t)(cl.CloseFile(c.Ctx(), goes, attr.OpenWrite, attr.CommitSpec{}))
	if _, err := cl.Getattr(c.Ctx(), goes); err == nil {
		t.Error("it outlived its last close")
	}
	if at := metatest.Must[attr.Attr](t)(cl.Link(c.Ctx(), stays, rfs.RootInode, "named")); at.Nlink != 1 {
		t.Errorf("after link it has %d names", at.Nlink)
	}
	metatest.Must[attr.Attr](t)(cl.CloseFile(c.Ctx(), stays, attr.OpenWrite, attr.CommitSpec{}))
	if at := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, "named")); at.Inode != stays {
		t.Errorf("the name is %v's", at.Inode)
	}
	// Once it had a name, it is like any other: without names it gets none.
	metatest.Must[attr.OpenResult](t)(cl.Open(c.Ctx(), stays, attr.OpenRead))
	metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), rfs.RootInode, "named"))
	if _, err := cl.Link(c.Ctx(), stays, rfs.RootInode, "again"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("link of what was unlinked: %v", err)
	}
	metatest.Must[attr.Attr](t)(cl.CloseFile(c.Ctx(), stays, attr.OpenRead, attr.CommitSpec{}))
	if _, err := cl.Create(c.Ctx(), rfs.RootInode, "", attr.CreateSpec{Mode: 0o600}); !errors.Is(err, rfs.ErrInvalid) {
		t.Errorf("unnamed and not open: %v", err)
	}
	if after := metatest.Must[attr.Statfs](t)(cl.Statfs(c.Ctx())).Inodes; after != before {
		t.Errorf("%d inodes, were %d", after, before)
	}
}
