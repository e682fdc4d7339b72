package dircache_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

const lentFiles = 50

// reader returns a client that counts its requests, but for the polls.
func (c *cluster) reader(ev attr.Events, options ...func(*session.Config)) (*Client, *atomic.Int64) {
	c.T.Helper()
	asked := new(atomic.Int64)
	tap := func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if op == wire.OpMeta {
				asked.Add(1)
			}
			return call(ctx, op, hdr, src, dst)
		}
	}
	cl := c.client(append(options, func(cfg *session.Config) { cfg.Transport = metatest.Tap(cfg.Transport, tap) })...)
	metatest.Must[rfs.SessionID](c.T)(cl.OpenSession(c.Ctx(), "reader", ev))
	metatest.Must[any](c.T)(cl.Map(c.Ctx(), 0))
	return cl, asked
}

// tree makes a directory with files and a link, which nobody has delegated.
func (c *cluster) tree() rfs.InodeID {
	c.T.Helper()
	w := c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](c.T)(w.Mkdir(c.Ctx(), rfs.RootInode, "tree", 0o755, 0, 0)).Inode
	for i := range lentFiles {
		metatest.Must[attr.Attr](c.T)(w.Mknod(c.Ctx(), dir, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFile | 0o644}))
	}
	metatest.Must[attr.Attr](c.T)(w.Symlink(c.Ctx(), dir, "link", "f0", 0, 0))
	metatest.OK(c.T, w.CloseSession(c.Ctx()))
	return dir
}

// readAll does what a program does that lists a directory and reads its files.
func readAll(t *testing.T, ctx context.Context, cl *Client, dir rfs.InodeID) {
	t.Helper()
	list, last, err := cl.Readdir(ctx, dir, 0, 0, false)
	if metatest.OK(t, err); len(list) != lentFiles+1 || !last {
		t.Fatalf("%d entries, the last %v", len(list), last)
	}
	for _, e := range list {
		a := metatest.Must[attr.Attr](t)(cl.Lookup(ctx, dir, e.Name))
		if a.Type() == attr.TypeLink {
			if to := metatest.Must[string](t)(cl.Readlink(ctx, a.Inode)); to != "f0" {
				t.Errorf("the link is to %q", to)
			}
			continue
		}
		metatest.Must[attr.OpenResult](t)(cl.Open(ctx, a.Inode, attr.OpenRead))
		cl.Release(a.Inode, attr.OpenRead|attr.Unwritten)
	}
	if _, err := cl.Lookup(ctx, dir, "none"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("a name that does not exist: %v", err)
	}
}

// Many clients read one tree: each needs some commands for a directory, and then none, and no other request either.
func TestATreeIsReadByMany(t *testing.T) { synctest.Test(t, testATreeIsReadByMany) }

func testATreeIsReadByMany(t *testing.T) {
	c := began(t, 3, nil)
	dir := c.tree()
	const clients = 4
	var all [clients]*Client
	var asked [clients]*atomic.Int64
	for i := range all {
		all[i], asked[i] = c.reader(attr.Events{})
	}
	before := c.proposals()
	for range 2 {
		var wg sync.WaitGroup
		for _, cl := range all {
			wg.Go(func() { readAll(t, c.Ctx(), cl, dir) })
		}
		wg.Wait()
	}
	if n := c.proposals() - before; n > clients*lentFiles/4 {
		t.Errorf("%d commands for %d clients", n, clients)
	}
	for i, cl := range all {
		c.Eventually("the directory is known", func() bool { return cl.names.Knows(dir) })
		old := asked[i].Load()
		readAll(t, c.Ctx(), cl, dir)
		if n := asked[i].Load() - old; n > 0 {
			t.Errorf("client %d sent %d requests to read all again", i, n)
		}
	}
}

// lent returns two clients that have a directory for reading.
func (c *cluster) lent(dir rfs.InodeID) (a, b *Client) {
	c.T.Helper()
	a, _ = c.reader(attr.Events{})
	b, _ = c.reader(attr.Events{})
	for _, cl := range []*Client{a, b} {
		c.Eventually("the directory is delegated", func() bool {
			readAll(c.T.(*testing.T), c.Ctx(), cl, dir)
			return cl.names.Knows(dir)
		})
	}
	return a, b
}

// Each kind of change is seen by the clients that had read the directory, as soon as it has returned.
func TestAChangeIsSeenByReaders(t *testing.T) { synctest.Test(t, testAChangeIsSeenByReaders) }

func testAChangeIsSeenByReaders(t *testing.T) {
	c := began(t, 3, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	w := c.session(attr.Events{})
	f := metatest.Must[attr.Attr](t)(w.Lookup(c.Ctx(), dir, "f1"))
	mode := uint32(0o600)
	for _, x := range []struct {
		what   string
		change func() error
		seen   func(cl *Client) bool
	}{
		{"create", func() error { _, err := w.Mknod(c.Ctx(), dir, "new", attr.MknodSpec{Mode: attr.TypeFile}); return err },
			func(cl *Client) bool { _, err := cl.Lookup(c.Ctx(), dir, "new"); return err == nil }},
		{"chmod", func() error { _, err := w.Setattr(c.Ctx(), f.Inode, attr.SetAttr{Mode: &mode}); return err },
			func(cl *Client) bool {
				a, err := cl.Getattr(c.Ctx(), f.Inode)
				return err == nil && a.Mode&0o777 == mode
			}},
		{"write", func() error {
			if _, err := w.Open(c.Ctx(), f.Inode, attr.OpenWrite); err != nil {
				return err
			}
			_, err := w.CloseFile(c.Ctx(), f.Inode, attr.OpenWrite, attr.CommitSpec{Size: 7, Mtime: 9})
			return err
		}, func(cl *Client) bool { a, err := cl.Lookup(c.Ctx(), dir, "f1"); return err == nil && a.Size == 7 }},
		{"rename", func() error { return w.Rename(c.Ctx(), dir, "f1", dir, "f2", 0) },
			func(cl *Client) bool {
				_, gone := cl.Lookup(c.Ctx(), dir, "f1")
				a, err := cl.Lookup(c.Ctx(), dir, "f2")
				return errors.Is(gone, rfs.ErrNotFound) && err == nil && a.Inode == f.Inode
			}},
		{"unlink", func() error { _, err := w.Unlink(c.Ctx(), dir, "f2"); return err },
			func(cl *Client) bool {
				_, err := cl.Lookup(c.Ctx(), dir, "f2")
				list, _, listed := cl.Readdir(c.Ctx(), dir, 0, 0, false)
				return errors.Is(err, rfs.ErrNotFound) && listed == nil && len(list) == lentFiles
			}},
	} {
		metatest.OK(t, x.change())
		for _, cl := range []*Client{a, b} {
			if !x.seen(cl) {
				t.Errorf("%s: a reader does not see it", x.what)
			}
			c.Eventually("the directory is delegated again", func() bool {
				metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), dir, "f3"))
				return cl.names.Has(dir)
			})
		}
	}
}

// A file that a client opened without the service lives on when another client removes it, and when the client removes
// it itself.
func TestAnOpenThatTheServiceDoesNotKnow(t *testing.T) {
	synctest.Test(t, testAnOpenThatTheServiceDoesNotKnow)
}

func testAnOpenThatTheServiceDoesNotKnow(t *testing.T) {
	c := began(t, 1, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	for i, remover := range []*Client{b, a} {
		name := fmt.Sprint("f", i)
		ino := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, name)).Inode
		c.Eventually("an open without a command", func() bool {
			metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, name))
			metatest.Must[attr.OpenResult](t)(a.Open(c.Ctx(), ino, attr.OpenRead))
			if a.names.IsUnknown(ino) {
				return true
			}
			a.Release(ino, attr.OpenRead)
			return false
		})
		metatest.Must[attr.Attr](t)(remover.Unlink(c.Ctx(), dir, name))
		if at, err := b.Getattr(c.Ctx(), ino); err != nil || at.Nlink != 0 {
			t.Errorf("a file that is open is gone: %v", err)
		}
		a.Release(ino, attr.OpenRead|attr.Unwritten)
		metatest.OK(t, a.Settle(c.Ctx(), ino))
		if _, err := b.Getattr(c.Ctx(), ino); !errors.Is(err, rfs.ErrStale) && !errors.Is(err, rfs.ErrNotFound) {
			t.Errorf("after the last close: %v", err)
		}
	}
}

// A new leader knows which sessions have a directory for reading.
func TestReadersOutliveALeader(t *testing.T) { synctest.Test(t, testReadersOutliveALeader) }

func testReadersOutliveALeader(t *testing.T) {
	c := began(t, 3, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	old := c.Leader()
	c.Stop(old)
	metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "new", attr.MknodSpec{Mode: attr.TypeFile}))
	metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, "new"))
	c.Start(old, false)
}

// A client that has a directory for reading need not ask which files have extended attributes, and sees those that
// others set.
func TestXattrsInALentDirectory(t *testing.T) { synctest.Test(t, testXattrsInALentDirectory) }

func testXattrsInALentDirectory(t *testing.T) {
	c := began(t, 3, nil)
	dir := c.tree()
	r, asked := c.reader(attr.Events{})
	readAll(t, c.Ctx(), r, dir)
	readAll(t, c.Ctx(), r, dir)
	list, _, err := r.Readdir(c.Ctx(), dir, 0, 0, false)
	metatest.OK(t, err)
	lacks := func(ino rfs.InodeID, name string) {
		t.Helper()
		if v, err := r.Getxattr(c.Ctx(), ino, name); !errors.Is(err, rfs.ErrNoAttr) {
			t.Errorf("%s of %v is %q, %v", name, ino, v, err)
		}
	}
	before := asked.Load()
	for _, e := range list {
		lacks(e.Inode, "security.selinux")
	}
	lacks(dir, "security.selinux")
	if n := asked.Load() - before; n > 0 {
		t.Errorf("%d requests for extended attributes that do not exist", n)
	}
	w := c.session(attr.Events{})
	for _, ino := range []rfs.InodeID{list[3].Inode, dir} {
		metatest.OK(t, w.Setxattr(c.Ctx(), ino, "user.sum", []byte("1"), 0))
		if v, err := r.Getxattr(c.Ctx(), ino, "user.sum"); string(v) != "1" || err != nil {
			t.Errorf("user.sum of %v is %q, %v", ino, v, err)
		}
		lacks(ino, "user.other")
	}
}

// The listing of a lent directory brings small extended attributes. The client asks for large ones, and forgets all
// when another one changes some.
func TestListedXattrs(t *testing.T) { synctest.Test(t, testListedXattrs) }

func testListedXattrs(t *testing.T) {
	c := began(t, 3, nil)
	dir := c.tree()
	w := c.session(attr.Events{})
	of := func(i int) rfs.InodeID {
		return metatest.Must[attr.Attr](t)(w.Lookup(c.Ctx(), dir, fmt.Sprint("f", i))).Inode
	}
	small, large, none := of(1), of(2), of(3)
	big := bytes.Repeat([]byte("x"), 1000)
	metatest.OK(t, w.Setxattr(c.Ctx(), small, "user.sum", []byte("1"), 0))
	metatest.OK(t, w.Setxattr(c.Ctx(), small, "user.empty", nil, 0))
	metatest.OK(t, w.Setxattr(c.Ctx(), large, "user.sum", big, 0))
	metatest.OK(t, w.Setxattr(c.Ctx(), none, "user.sum", []byte("1"), 0))
	metatest.OK(t, w.Removexattr(c.Ctx(), none, "user.sum"))
	metatest.OK(t, w.CloseSession(c.Ctx()))

	r, asked := c.reader(attr.Events{})
	for before := int64(-1); asked.Load() != before; {
		before = asked.Load()
		readAll(t, c.Ctx(), r, dir)
	}
	check := func(ino rfs.InodeID, want map[string]string) {
		t.Helper()
		names, err := r.Listxattr(c.Ctx(), ino)
		if metatest.OK(t, err); !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
			t.Errorf("%v has the attributes %q, want those of %q", ino, names, want)
		}
		for name, v := range want {
			if have, err := r.Getxattr(c.Ctx(), ino, name); string(have) != v || err != nil {
				t.Errorf("%s of %v is %q, %v", name, ino, have, err)
			}
		}
		if v, err := r.Getxattr(c.Ctx(), ino, "user.other"); !errors.Is(err, rfs.ErrNoAttr) {
			t.Errorf("user.other of %v is %q, %v", ino, v, err)
		}
	}
	before := asked.Load()
	check(small, map[string]string{"user.sum": "1", "user.empty": ""})
	check(none, nil)
	check(metatest.Must[attr.Attr](t)(r.Lookup(c.Ctx(), dir, "f0")).Inode, nil)
	if n := asked.Load() - before; n > 0 {
		t.Errorf("%d requests for what the listing brought", n)
	}
	check(large, map[string]string{"user.sum": string(big)})

	metatest.OK(t, r.Setxattr(c.Ctx(), small, "user.sum", []byte("2"), 0))
	check(small, map[string]string{"user.sum": "2", "user.empty": ""})
	w = c.session(attr.Events{})
	metatest.OK(t, w.Removexattr(c.Ctx(), small, "user.empty"))
	check(small, map[string]string{"user.sum": "2"})
}

// A client reads a tree whose writer still has all directories delegated. Soon it asks for nothing any more.
func TestATreeOfAnotherClientIsRead(t *testing.T) { synctest.Test(t, testATreeOfAnotherClientIsRead) }

func testATreeOfAnotherClientIsRead(t *testing.T) {
	c := began(t, 3, nil)
	w := c.session(attr.Events{})
	top := metatest.Must[attr.Attr](t)(w.Mkdir(c.Ctx(), rfs.RootInode, "tree", 0o755, 0, 0)).Inode
	for i := range 5 {
		d := metatest.Must[attr.Attr](t)(w.Mkdir(c.Ctx(), top, fmt.Sprint("d", i), 0o755, 0, 0)).Inode
		for j := range 5 {
			metatest.Must[attr.Attr](t)(w.Mknod(c.Ctx(), d, fmt.Sprint("f", j), attr.MknodSpec{Mode: attr.TypeFile | 0o644}))
		}
	}
	r, asked := c.reader(attr.Events{})
	var walk func(dir rfs.InodeID)
	walk = func(dir rfs.InodeID) {
		list, _, err := r.Readdir(c.Ctx(), dir, 0, 0, false)
		metatest.OK(t, err)
		for _, e := range list {
			metatest.Must[attr.Attr](t)(r.Lookup(c.Ctx(), dir, e.Name))
		}
		for _, e := range list {
			if e.Type == attr.TypeDir {
				walk(e.Inode)
			}
		}
	}
	for range 1000 { // directories are on their way for some walks
		before := asked.Load()
		if walk(rfs.RootInode); asked.Load() == before {
			return
		}
	}
	t.Error("the client still asks after 1000 walks")
}

// A client that changes the attributes of all files in a directory gets it for itself.
func TestAttributesOfManyFilesChange(t *testing.T) { synctest.Test(t, testAttributesOfManyFilesChange) }

func testAttributesOfManyFilesChange(t *testing.T) {
	c := began(t, 1, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	defer a.DelayNames()()
	look := func(cl *Client, i int) attr.Attr {
		return metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), dir, fmt.Sprint("f", i)))
	}
	before := c.proposals()
	for i := range lentFiles {
		metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), look(a, i).Inode, attr.SetAttr{Mode: new(uint32(0o600))}))
	}
	if n := c.proposals() - before; n > lentFiles/4 {
		t.Errorf("%d commands for %d files", n, lentFiles)
	}
	for i := range lentFiles {
		if mode := look(b, i).Mode; mode&attr.Permissions != 0o600 {
			t.Errorf("the other client sees the mode %o of file %d", mode, i)
		}
	}
}

// A session learns the attributes of its directory again while programs make names there.
func TestABusyDirectoryIsCounted(t *testing.T) { synctest.Test(t, testABusyDirectoryIsCounted) }

func testABusyDirectoryIsCounted(t *testing.T) {
	c := began(t, 1, nil)
	a, _ := c.reader(attr.Events{})
	mknod := func(name string) attr.Attr {
		made, err := a.Mknod(c.Ctx(), rfs.RootInode, name, attr.MknodSpec{Mode: attr.TypeFIFO})
		if err != nil {
			t.Error(err)
		}
		return made
	}
	mknod("a")
	mknod("b")
	metatest.Must[attr.Attr](t)(a.Link(c.Ctx(), mknod("x").Inode, rfs.RootInode, "c"))
	metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), rfs.RootInode, "x")) // the service changes the directory
	q := a.names.BeginQuestion(dircache.Spot(rfs.RootInode, ""))
	var making sync.WaitGroup
	making.Go(func() { mknod("d") })
	rep, err := a.names.Query(c.Ctx(), rfs.RootInode, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(rfs.RootInode)}}})
	a.names.RecordAnswer(q, new(attr.FromPB(rep.GetAttr())), err)
	making.Wait()
	if dir, known := a.names.GetattrHere(rfs.RootInode); !known || dir.Size != 4 {
		t.Errorf("the directory has %d entries, which is known: %v", dir.Size, known)
	}
}

// A session does not believe in a delegation that it has given back while the answer was on its way.
func TestAnAnswerCrossesAGiveBack(t *testing.T) { synctest.Test(t, testAnAnswerCrossesAGiveBack) }

func testAnAnswerCrossesAGiveBack(t *testing.T) {
	c := began(t, 1, nil)
	a, _ := c.reader(attr.Events{})
	if metatest.Must[bool](t)(a.names.GetSharedAcrossGiveBack(c.Ctx(), rfs.RootInode)) {
		t.Error("the session has the directory")
	}
}
