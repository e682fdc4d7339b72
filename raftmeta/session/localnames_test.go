package session

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A session sees its own changes in a directory also while it gives the directory back.
func TestLookupWhileGivingBack(t *testing.T) { synctest.Test(t, testLookupWhileGivingBack) }

func testLookupWhileGivingBack(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	for range 20 {
		f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile}))
		a.names.mu.Lock()
		a.giveBack(dir)
		a.names.mu.Unlock()
		if at := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, "f")); at.Inode != f.Inode {
			t.Errorf("%v, want %v", at.Inode, f.Inode)
		}
		metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, "f"))
	}
}

func TestDotsOfADelegatedDirectory(t *testing.T) { synctest.Test(t, testDotsOfADelegatedDirectory) }

func testDotsOfADelegatedDirectory(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	sub := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	for name, want := range map[string]rfs.InodeID{".": sub, "..": dir} {
		if at := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), sub, name)); at.Inode != want {
			t.Errorf("%q is %v, want %v", name, at.Inode, want)
		}
	}
}

// A close that waits to be told has a size of which the service does not know when it lists the directory.
func TestDelegatedWhileAFileIsClosed(t *testing.T) { synctest.Test(t, testDelegatedWhileAFileIsClosed) }

func testDelegatedWhileAFileIsClosed(t *testing.T) {
	c := began(t, 1, nil)
	a := c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0)).Inode
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	closed := make(chan error, 1)
	ctx := c.Ctx()
	go func() {
		_, err := a.CloseFile(ctx, f, attr.OpenWrite, attr.CommitSpec{Size: 100})
		closed <- err
	}()
	c.Eventually("close that waits", func() bool {
		a.backlog.mu.Lock()
		defer a.backlog.mu.Unlock()
		return a.backlog.last[f] > 0
	})
	metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "g", attr.MknodSpec{Mode: attr.TypeFile}))
	metatest.OK(t, <-closed)
	if !a.names.has(dir) {
		t.Fatal("the directory is not delegated")
	}
	if at := metatest.Must[attr.Attr](t)(a.Getattr(c.Ctx(), f)); at.Size != 100 {
		t.Errorf("%d bytes, want 100", at.Size)
	}
}

// count returns how much was done without the service.
func (q *backlog) count() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.added
}

// A size that drops no byte is set at once, as the other attributes of a file in a delegated directory are.
func TestSizeOfADelegatedFile(t *testing.T) { synctest.Test(t, testSizeOfADelegatedFile) }

func testSizeOfADelegatedFile(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr
	before := a.backlog.count()
	time.Sleep(time.Microsecond) // a bubble's clock stands still between two calls
	if at := metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), f.Inode, attr.SetAttr{Size: new(int64(100))})); at.Size != 100 || at.Mtime <= f.Mtime {
		t.Errorf("%+v", at)
	}
	if n := a.backlog.count() - before; n != 1 {
		t.Errorf("%d changes are told later, want 1", n)
	}
	metatest.OK(t, a.Settle(c.Ctx(), f.Inode))
	if at := metatest.Must[attr.Attr](t)(c.session(attr.Events{}).Getattr(c.Ctx(), f.Inode)); at.Size != 100 {
		t.Errorf("another session sees %d bytes, want 100", at.Size)
	}
	if at := metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), f.Inode, attr.SetAttr{Size: new(int64(10)), Tag: rfs.Tag{HLC: 1, Session: a.Session()}})); len(at.Trims) != 1 {
		t.Errorf("a truncation with a tag is recorded as %+v", at.Trims)
	}
}

// Extended attributes of a new file are told with its name.
func TestXattrsOfANewFile(t *testing.T) { synctest.Test(t, testXattrsOfANewFile) }

func testXattrsOfANewFile(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	metatest.Must[*placement.Map](t)(a.RefreshMap(c.Ctx()))
	f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile})).Inode
	was := a.backlog.count()
	metatest.OK(t, a.Setxattr(c.Ctx(), f, "user.sum", []byte("1"), 0))
	metatest.OK(t, a.Setxattr(c.Ctx(), f, "user.sum", []byte("12"), 0))
	if n := a.backlog.count() - was; n != 2 {
		t.Errorf("%d attributes were set without the service, want 2", n)
	}
	for _, s := range []*Client{a, c.session(attr.Events{})} {
		if v, err := s.Getxattr(c.Ctx(), f, "user.sum"); string(v) != "12" || err != nil {
			t.Errorf("%q, %v, want 12", v, err)
		}
		if _, err := s.Getxattr(c.Ctx(), f, "user.other"); !errors.Is(err, rfs.ErrNoAttr) {
			t.Errorf("%v, want %v", err, rfs.ErrNoAttr)
		}
	}
	if err := a.Setxattr(c.Ctx(), f, "user.sum", nil, attr.XattrCreate); !errors.Is(err, rfs.ErrExist) {
		t.Errorf("%v, want %v", err, rfs.ErrExist)
	}
}

// The size of a new file is told with its name, so that a sync of it waits for one command.
func TestCommitOfANewFile(t *testing.T) { synctest.Test(t, testCommitOfANewFile) }

func testCommitOfANewFile(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr
	mtime, before := f.Mtime+5, a.backlog.count()
	if at := metatest.Must[attr.Attr](t)(a.Commit(c.Ctx(), f.Inode, attr.CommitSpec{Size: 100, Mtime: mtime})); at.Size != 100 || at.Ctime != mtime {
		t.Errorf("%+v", at)
	}
	if n := a.backlog.count() - before; n > 1 { // it joins the name, if that is not told yet
		t.Errorf("%d changes are told later, want 1 at most", n)
	}
	mode := uint32(0o600)
	metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), f.Inode, attr.SetAttr{Mode: &mode}))
	metatest.OK(t, a.Settle(c.Ctx(), f.Inode))
	here := metatest.Must[attr.Attr](t)(a.Getattr(c.Ctx(), f.Inode))
	there := metatest.Must[attr.Attr](t)(c.session(attr.Events{}).Getattr(c.Ctx(), f.Inode))
	if there.Size != 100 || there.Mtime != mtime || there.Ctime != here.Ctime {
		t.Errorf("another session sees %+v, and this one %+v", there, here)
	}
}

// A late answer of the service does not replace newer knowledge.
func TestLateAnswers(t *testing.T) { synctest.Test(t, testLateAnswers) }

func testLateAnswers(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	n := &a.names
	old := metatest.Must[attr.Attr](t)(a.Getattr(c.Ctx(), dir))
	f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), rfs.RootInode, "f", attr.MknodSpec{Mode: attr.TypeFile})).Inode
	metatest.Must[attr.Attr](t)(a.Link(c.Ctx(), f, rfs.RootInode, "g")) // without its link group, further links are commands

	metatest.Must[attr.Attr](t)(a.Link(c.Ctx(), f, dir, "link1")) // so that the attributes of dir are not known
	q := n.beginQuestion(spot{inode: dir})
	metatest.Must[attr.Attr](t)(a.Link(c.Ctx(), f, dir, "link2"))
	a.recordAnswer(q, &old, nil)
	if at := metatest.Must[attr.Attr](t)(a.Getattr(c.Ctx(), dir)); at.Size != old.Size+2 {
		t.Errorf("%d entries, want %d", at.Size, old.Size+2)
	}

	q = n.beginQuestion(spot{dir, "sub"})
	sub := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	a.recordAnswer(q, nil, rfs.ErrNotFound)
	if at := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, "sub")); at.Inode != sub {
		t.Errorf("%v, want %v", at.Inode, sub)
	}
}

// The service knows of opens for writing before the client sends the first bytes: if the client dies, the service must
// find them.
func TestWritersAreKnown(t *testing.T) { synctest.Test(t, testWritersAreKnown) }

func testWritersAreKnown(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile})).Inode
	metatest.OK(t, a.Settle(c.Ctx(), f))
	metatest.Must[attr.OpenResult](t)(a.Open(c.Ctx(), f, attr.OpenWrite))
	if os := metatest.Must[[]attr.Opener](t)(c.client().Openers(c.Ctx(), f)); len(os) != 1 || os[0].Writers != 1 {
		t.Errorf("openers %+v", os)
	}
}

// Nothing is made in a directory that was removed, by this session or by another.
func TestRemovedDirectory(t *testing.T) { synctest.Test(t, testRemovedDirectory) }

func testRemovedDirectory(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	other := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "other", 0o755, 0, 0)).Inode
	sub := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	last := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "last", 0o755, 0, 0)).Inode
	metatest.OK(t, a.Rename(c.Ctx(), dir, "other", dir, "sub", 0))
	end := a.change(&metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: uint64(last)}}})
	metatest.Must[attr.Attr](t)(a.Rmdir(c.Ctx(), dir, "last")) // by the service
	end()
	for _, d := range []rfs.InodeID{sub, last} {
		if _, err := a.Mknod(c.Ctx(), d, "f", attr.MknodSpec{Mode: attr.TypeFile}); !errors.Is(err, rfs.ErrNotFound) {
			t.Errorf("a file made in %v: %v", d, err)
		}
	}
	metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), other, "f", attr.MknodSpec{Mode: attr.TypeFile}))
}

// A close that comes after the session's end does not make CloseSession wait.
func TestLaterThanTheSession(t *testing.T) { synctest.Test(t, testLaterThanTheSession) }

func testLaterThanTheSession(t *testing.T) {
	c := began(t, 1, nil)
	lost := make(chan error, 1)
	a := c.session(attr.Events{Lost: func(err error) { lost <- err }})
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	metatest.Must[*metapb.Response](t)(c.client().command(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(a.Session())}}}}))
	<-lost
	<-a.session().backlogDone
	a.closeLater(&metapb.CloseOne{Inode: uint64(f), Mode: uint32(attr.OpenWrite)}, nil) // like a caller that found a session just before
	ctx, cancel := context.WithTimeout(c.Ctx(), metatest.Patience/6)
	defer cancel()
	metatest.OK(t, a.CloseSession(ctx))
	metatest.OK(t, ctx.Err())
}

// A caller that waits for the answer to a close gets the right error when the session is lost meanwhile.
func TestSessionLostWhileAFileIsClosed(t *testing.T) {
	synctest.Test(t, testSessionLostWhileAFileIsClosed)
}

func testSessionLostWhileAFileIsClosed(t *testing.T) {
	c := began(t, 1, nil)
	a := c.session(attr.Events{})
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	c.Stop(0)
	done := make(chan closeAnswer, 1)
	a.closeLater(&metapb.CloseOne{Inode: uint64(f), Mode: uint32(attr.OpenWrite)}, done)
	c.Eventually("the close is on its way", func() bool {
		a.backlog.mu.Lock()
		defer a.backlog.mu.Unlock()
		return len(a.backlog.ops) == 0
	})
	s := a.session()
	s.end(rfs.ErrSessionLost)
	s.stop()
	if r := <-done; !errors.Is(r.err, rfs.ErrSessionLost) {
		t.Error(r.err)
	}
}

// A change that was not reported because the session is lost gives that error, not a stale file's.
func TestSettleOfALostSession(t *testing.T) {
	var q backlog
	q.init()
	q.begin()
	q.add(deferred{on: [...]rfs.InodeID{1, 1, 2}})
	q.answered(q.next(), nil, rfs.ErrSessionLost)
	if err := q.flush(t.Context(), 2); !errors.Is(err, rfs.ErrSessionLost) {
		t.Error(err)
	}
}

// The backlog forgets inodes whose changes are reported, also if new changes always come.
func TestLaterForgets(t *testing.T) {
	var q backlog
	q.init()
	q.begin()
	for ino := range rfs.InodeID(100) {
		q.add(deferred{on: [...]rfs.InodeID{1, 0, 10 + ino}})
	}
	q.answered(q.ops[:99], nil, nil)
	if len(q.last) != 2 || q.last[1] != 100 {
		t.Errorf("remembered %v", q.last)
	}
}

// A session that looks up many names in a large directory does not remember them all.
func TestLocalNamesAreBounded(t *testing.T) { synctest.Test(t, testLocalNamesAreBounded) }

func testLocalNamesAreBounded(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	a.names.dirs[dir].complete = false
	for i := range maxLocalNames + 10 {
		a.recordAnswer(a.names.beginQuestion(spot{dir, fmt.Sprint(i)}), nil, rfs.ErrNotFound)
	}
	if a.names.size > maxLocalNames {
		t.Errorf("%d names", a.names.size)
	}
}

// A directory is not given back while the answer to a request for its delegation is on its way.
func TestRecallWhileAsking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Client{log: slog.New(slog.DiscardHandler)}
		c.backlog.init()
		c.names.begin(1, 0)
		const dir = 5
		c.names.try(dir).Begin()
		go c.recalled(t.Context(), &metapb.RecallDone{Inode: dir})
		synctest.Wait()
		for _, again := range []bool{true, false} {
			c.names.mu.Lock()
			if c.backlog.added != 0 {
				t.Error("given back")
			}
			if c.names.try(dir).End(); again {
				c.names.try(dir).Begin()
			}
			c.names.mu.Unlock()
			synctest.Wait()
		}
		if c.backlog.added != 1 {
			t.Error("not given back")
		}
	})
}

// A command that was given up may still take effect. Until the service has decided that, its names count as unknown.
func TestGivenUpCommands(t *testing.T) { synctest.Test(t, testGivenUpCommands) }

func testGivenUpCommands(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), rfs.RootInode, "f", attr.MknodSpec{Mode: attr.TypeFile})).Inode
	metatest.Must[attr.Attr](t)(a.Link(c.Ctx(), f, rfs.RootInode, "g")) // without its link group, further links are commands
	busy := func() bool {
		a.names.mu.Lock()
		defer a.names.mu.Unlock()
		return a.names.changing[spot{dir, "link"}] > 0
	}
	metatest.OK(t, errors.Join(a.Settle(c.Ctx(), dir), a.Settle(c.Ctx(), f)))
	c.Stop(0)
	ctx, cancel := context.WithCancel(c.Ctx())
	cancel()
	if _, err := a.Link(ctx, f, dir, "link"); err == nil || !busy() {
		t.Errorf("%v, and the name passes for known: %v", err, !busy())
	}
	c.Start(0, false)
	c.Eventually("settled command", func() bool { return !busy() })
}
