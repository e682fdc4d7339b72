package resume_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// A cable carries the calls of one client, or holds them up.
type cable struct {
	transport.Transport
	hold, also atomic.Pointer[hold]
	see        atomic.Pointer[func(hdr []byte)] // is called before the holds
}

// A hold keeps the calls waiting that it applies to, until it is over.
type hold struct {
	on   func(wire.Op) bool
	hit  chan struct{} // closed when the first READ waits
	once sync.Once
	over chan struct{}
}

func (c *cable) cut(on func(wire.Op) bool) *hold {
	h := &hold{on: on, hit: make(chan struct{}), over: make(chan struct{})}
	c.hold.Store(h)
	return h
}

func all(wire.Op) bool { return true }

func (c *cable) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	conn, err := c.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &cabled{conn, c}, nil
}

type cabled struct {
	transport.Conn
	cable *cable
}

func (c *cabled) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if see := c.cable.see.Load(); see != nil {
		(*see)(hdr)
	}
	for _, h := range []*hold{c.cable.hold.Load(), c.cable.also.Load()} {
		if h == nil || !h.on(op) {
			continue
		}
		if op == wire.OpRead {
			h.once.Do(func() { close(h.hit) })
		}
		select {
		case <-h.over:
		case <-ctx.Done():
			return transport.Reply{}, ctx.Err()
		}
	}
	return c.Conn.Call(ctx, op, hdr, src, dst)
}

// A scene is a cluster with a client that can be cut off, and another one.
type scene struct {
	*testing.T
	ctx          context.Context
	dev          *node.DevCluster
	expiries     expiries
	timeout      time.Duration // makes later clients soft
	cable        *cable
	first        *client.FS
	here, others *resume.FS
}

func newScene(t *testing.T) *scene { return newSceneWith(t, 1, "") }

func newSceneWith(t *testing.T, groups int, dir string) *scene {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	t.Cleanup(cancel)
	s := &scene{T: t, ctx: ctx, expiries: make(expiries, 100)}
	var err error
	s.dev, err = node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Dir: dir, Replicas: 1, Groups: groups, Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 64 << 10, Cell: 16 << 10,
		Log: slog.New(s.expiries)})
	s.ok(err)
	t.Cleanup(func() { s.ok(s.dev.Close()) })
	_, _, s.others = s.client()
	s.cable, s.first, s.here = s.client()
	return s
}

func (s *scene) client() (*cable, *client.FS, *resume.FS) {
	conn, err := s.dev.Connect()
	s.ok(err)
	line := &cable{Transport: conn.Transport}
	meta := s.meta(conn, line)
	c, err := client.New(s.ctx, client.Config{Meta: meta, Transport: line, Arena: conn.Arena, Memory: 16 << 20, WriteBehind: time.Hour, SlowRead: time.Hour, CallTimeout: time.Hour, Soft: s.timeout})
	s.ok(err)
	fs := resume.New(c, true, func(rfs.InodeID) {}, slog.New(slog.DiscardHandler))
	s.Cleanup(func() {
		fs.Stop()
		if err := c.Close(s.ctx); !errors.Is(err, rfs.ErrSessionLost) {
			s.ok(err)
		}
		s.ok(errors.Join(meta.Close(s.ctx), conn.Close()))
	})
	return line, c, fs
}

func (s *scene) meta(conn *node.Cluster, line *cable) *session.Client {
	meta, err := session.NewClient(session.Config{Replicas: []transport.Addr{node.ParseAddr(conn.Config.Meta[0])}, Transport: line, Arena: conn.Arena})
	s.ok(err)
	return meta
}

func (s *scene) ok(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *scene) lost(what string, err error) {
	s.Helper()
	if !errors.Is(err, rfs.ErrSessionLost) {
		s.Errorf("%s: %v, want a lost session", what, err)
	}
}

// create makes a file with synced bytes.
func (s *scene) create(name, text string) *resume.File {
	s.Helper()
	f, _, err := s.here.Create(s.ctx, rfs.RootInode, name, attr.CreateSpec{Mode: 0o600}, client.OpenRead|client.OpenWrite)
	s.ok(err)
	s.write(f, text, 0)
	s.ok(f.Sync(s.ctx))
	return f
}

func (s *scene) open(fs *resume.FS, like *resume.File, flags client.OpenFlags) *resume.File {
	s.Helper()
	f, err := fs.Open(s.ctx, like.Inode(), flags)
	s.ok(err)
	return f
}

func (s *scene) write(f *resume.File, text string, off int64) {
	s.Helper()
	_, err := f.WriteAt(s.ctx, []byte(text), off)
	s.ok(err)
}

func (s *scene) has(f *resume.File, want string) {
	s.Helper()
	p := make([]byte, len(want)+1)
	if n, err := f.ReadAt(s.ctx, p, 0); !errors.Is(err, io.EOF) || string(p[:n]) != want {
		s.Errorf("%v has %d bytes, %.20q (%v), want %d, %.20q", f.Inode(), n, p[:n], err, len(want), want)
	}
}

// expiries is a log that passes on the sessions which the metadata leader is about to end.
type expiries chan uint32

func (e expiries) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelWarn }
func (e expiries) WithAttrs([]slog.Attr) slog.Handler           { return e }
func (e expiries) WithGroup(string) slog.Handler                { return e }

func (e expiries) Handle(_ context.Context, r slog.Record) error {
	r.Attrs(func(a slog.Attr) bool {
		if ids, ok := a.Value.Any().([]uint32); ok && r.Message == "sessions expired" {
			for _, id := range ids {
				e <- id
			}
		}
		return true
	})
	return nil
}

// expire returns when the service has ended the session of the client that is cut off.
func (s *scene) expire() {
	s.Helper()
	id := s.here.Session()
	for expired := uint32(0); expired != uint32(id); {
		select {
		case expired = <-s.expiries:
		case <-s.ctx.Done():
			s.Fatalf("session %d does not expire", id)
		}
	}
	for open := true; open; { // the command is on its way
		list, err := s.dev.Admin().Meta.Sessions(s.ctx)
		s.ok(err)
		open = slices.ContainsFunc(list, func(x attr.SessionInfo) bool { return x.ID == id })
	}
}

func flock(owner uint64, t attr.LockType) attr.LockSpec {
	return attr.LockSpec{Owner: owner, Flock: true, Type: t}
}

func TestFilesThatNobodyUsedComeBack(t *testing.T) { synctest.Test(t, testFilesThatNobodyUsedComeBack) }

func testFilesThatNobodyUsedComeBack(t *testing.T) {
	s := newScene(t)
	log, big := s.create("log", "one\n"), s.create("big", "")
	s.ok(log.Lock(s.ctx, attr.LockSpec{Owner: 1, Type: attr.WriteLock, Start: 2, End: 5}, false))
	input := s.open(s.here, s.create("input", "input"), client.OpenRead)
	want := make([]byte, 300<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	clear(want[1000:20000])
	text, written := "one\n", ""
	for range 2 {
		// The last bytes of the lost session may have reached the targets. The first use of such a file asks them for
		// gaps.
		s.has(log, text)
		s.has(big, written)
		h := s.cable.cut(all)
		_, _, err := log.Append(s.ctx, []byte("more\n"))
		s.ok(err)
		text += "more\n"
		s.write(big, string(want[:1000]), 0)
		s.write(big, string(want[20000:]), 20000) // a full stripe is in flight, and others are dirty
		waits := make(chan error, 2)
		go func() { waits <- big.Flush(s.ctx) }()
		go func() { _, err := s.here.Getattr(s.ctx, input.Inode()); waits <- err }()
		s.expire()
		close(h.over)
		s.ok(errors.Join(<-waits, <-waits, log.Sync(s.ctx), big.Sync(s.ctx)))
		written = string(want)
		want[0]++
	}
	want[0]--
	s.has(input, "input")
	s.has(s.open(s.others, log, client.OpenRead), text)
	s.has(s.open(s.others, big, client.OpenRead), string(want))
	l, err := s.others.TestLock(s.ctx, log.Inode(), attr.LockSpec{Type: attr.ReadLock, End: 100})
	if s.ok(err); l == nil || l.Start != 2 || l.End != 5 || l.Session != s.here.Session() {
		t.Errorf("the lock is %+v", l)
	}
}

func TestAnAppendGoesOnInTheNextSession(t *testing.T) {
	synctest.Test(t, testAnAppendGoesOnInTheNextSession)
}

func testAnAppendGoesOnInTheNextSession(t *testing.T) {
	s := newScene(t)
	log := s.create("log", "one\n")
	record := make([]byte, 17<<20) // more than the client's memory, so that the append waits in its middle
	_, _ = rand.NewChaCha8([32]byte{}).Read(record)
	h := s.cable.cut(all)
	var appending sync.WaitGroup
	appending.Go(func() {
		if off, n, err := log.Append(s.ctx, record); off != 4 || n != len(record) || err != nil {
			t.Errorf("appended %d bytes at %d (%v), want %d at 4", n, off, err, len(record))
		}
	})
	s.expire()
	if size := log.Size(); size <= 4 || size >= int64(len(record)) {
		t.Errorf("the session has ended at a size of %d, outside the append", size)
	}
	close(h.over)
	appending.Wait()
	s.ok(log.Sync(s.ctx))
	s.has(s.open(s.others, log, client.OpenRead), "one\n"+string(record))
}

func TestOnlyHandlesThatLostSomethingFail(t *testing.T) {
	synctest.Test(t, testOnlyHandlesThatLostSomethingFail)
}

func testOnlyHandlesThatLostSomethingFail(t *testing.T) {
	s := newScene(t)
	dirty, clean, read, removed := s.create("dirty", "old"), s.create("clean", "old"), s.create("read", "old"), s.create("removed", "old")
	reader := s.open(s.here, dirty, client.OpenRead)
	taken, held, shared := s.create("taken", ""), s.create("held", ""), s.create("shared", "")
	beside := s.open(s.here, taken, client.OpenRead)
	s.ok(errors.Join(taken.Lock(s.ctx, flock(1, attr.WriteLock), false), held.Lock(s.ctx, flock(2, attr.WriteLock), false), shared.Lock(s.ctx, flock(3, attr.ReadLock), false)))
	s.write(dirty, "mine", 0)
	s.write(read, "mine", 0)
	h := s.cable.cut(all)
	s.expire()

	for _, f := range []*resume.File{dirty, clean} {
		other := s.open(s.others, f, client.OpenWrite)
		s.write(other, "theirs", 0)
		s.ok(other.Close(s.ctx))
	}
	s.has(s.open(s.others, read, client.OpenRead), "old")
	_, err := s.others.Unlink(s.ctx, rfs.RootInode, "removed")
	s.ok(errors.Join(err, s.others.SyncDir(s.ctx, rfs.RootInode)))
	for f, types := range map[*resume.File][]attr.LockType{taken: {attr.WriteLock, attr.Unlock}, held: {attr.WriteLock}, shared: {attr.ReadLock}} {
		other := s.open(s.others, f, client.OpenRead)
		for _, t := range types {
			s.ok(other.Lock(s.ctx, flock(9, t), false))
		}
	}
	close(h.over)

	s.has(clean, "theirs")
	s.has(reader, "theirs")
	s.has(read, "mine")
	s.has(beside, "")
	s.has(shared, "")
	for what, f := range map[string]*resume.File{"overtaken bytes": dirty, "a removed file": removed, "a lock that another had": taken, "a lock that another has": held} {
		_, err := f.ReadAt(s.ctx, make([]byte, 1), 0)
		s.lost(what, err)
		s.lost(what, f.Sync(s.ctx))
		s.ok(f.Close(s.ctx))
	}
	s.ok(s.others.Lock(s.ctx, taken.Inode(), flock(9, attr.WriteLock), false))
	if err := s.others.Lock(s.ctx, shared.Inode(), flock(9, attr.WriteLock), false); !errors.Is(err, rfs.ErrWouldBlock) {
		t.Errorf("a write lock beside the read lock that came back: %v", err)
	}
}

func TestAnEvictedClientStaysOut(t *testing.T) { synctest.Test(t, testAnEvictedClientStaysOut) }

func testAnEvictedClientStaysOut(t *testing.T) {
	s := newScene(t)
	f := s.create("f", "old")
	h := s.cable.cut(all)
	s.write(f, "new", 0)
	s.ok(s.dev.Admin().Meta.Evict(s.ctx, s.here.Session()))
	close(h.over)
	s.lost("a sync", f.Sync(s.ctx))
	_, err := s.here.Getattr(s.ctx, rfs.RootInode)
	s.lost("a call", err)
	s.has(s.open(s.others, f, client.OpenRead), "old")
}

func TestTheClientOfAJobComesBackOnlyToItsOwnSpace(t *testing.T) {
	synctest.Test(t, testTheClientOfAJobComesBackOnlyToItsOwnSpace)
}

func testTheClientOfAJobComesBackOnlyToItsOwnSpace(t *testing.T) {
	s := newScene(t)
	admin := s.dev.Admin().Meta
	for _, again := range []bool{false, true} {
		_, err := admin.CreateJob(s.ctx, attr.JobSpec{Name: "7"})
		s.ok(err)
		conn, err := s.dev.Connect()
		s.ok(err)
		s.ok(conn.Meta.Close(s.ctx))
		s.cable = &cable{Transport: conn.Transport}
		conn.Meta = s.meta(conn, s.cable)
		c, space, err := conn.JobFiles(s.ctx, "7")
		s.ok(err)
		s.here = resume.New(c, true, func(rfs.InodeID) {}, slog.New(slog.DiscardHandler))
		away := func(meanwhile func()) error {
			h := s.cable.cut(all)
			s.expire()
			meanwhile()
			close(h.over)
			// A query needs no session, and may get its answer just before the client gives the old one up.
			_, err := s.here.Setattr(s.ctx, space.Inode, attr.SetAttr{Mode: new(uint32(0o700))})
			return err
		}
		if !again {
			s.ok(away(func() {}))
		}
		s.lost("a call in a space that has ended", away(func() {
			_, err := admin.EndJob(s.ctx, "7", 0)
			if s.ok(err); again {
				_, err = admin.CreateJob(s.ctx, attr.JobSpec{Name: "7"})
				s.ok(err)
			}
		}))
		s.here.Stop()
		s.ok(errors.Join(c.Close(s.ctx), conn.Close()))
	}
}

// A program must not remove its old checkpoint in the belief that the new one is there.
func TestLostNamesFailTheNextChangeOfTheirDirectory(t *testing.T) {
	synctest.Test(t, testLostNamesFailTheNextChangeOfTheirDirectory)
}

func testLostNamesFailTheNextChangeOfTheirDirectory(t *testing.T) {
	s := newScene(t)
	dir, err := s.here.Mknod(s.ctx, rfs.RootInode, "d", attr.MknodSpec{Mode: attr.TypeDir | 0o700})
	s.ok(err)
	mknod := func(ctx context.Context, name string) error {
		_, err := s.here.Mknod(ctx, dir.Inode, name, attr.MknodSpec{Mode: attr.TypeFile | 0o600})
		return err
	}
	s.ok(mknod(s.ctx, "old"))
	var h *hold
	for name := "x"; ; name += "x" { // until the directory is delegated
		s.ok(errors.Join(mknod(s.ctx, name), s.here.SyncDir(s.ctx, dir.Inode)))
		h = s.cable.cut(all)
		soon, cancel := context.WithTimeout(s.ctx, 50*time.Millisecond)
		err := mknod(soon, "new"+name)
		if cancel(); err == nil {
			break
		}
		close(h.over)
	}
	s.expire()
	close(h.over)
	_, err = s.here.Unlink(s.ctx, dir.Inode, "old")
	s.lost("the first change", err)
	_, err = s.here.Unlink(s.ctx, dir.Inode, "old")
	s.ok(err)
}

// The read begins within the lease, and the targets answer it after the session's end, of which the client has not
// heard. They may have deleted the file by then.
func TestAReadOfAnEndedSessionFails(t *testing.T) { synctest.Test(t, testAReadOfAnEndedSessionFails) }

func testAReadOfAnEndedSessionFails(t *testing.T) {
	s := newScene(t)
	f := s.create("f", strings.Repeat("x", 40<<10))
	s.here.Stop()
	plain, err := s.first.Open(s.ctx, f.Inode(), client.OpenRead|client.OpenDirect)
	s.ok(err)
	reads := s.cable.cut(func(op wire.Op) bool { return op == wire.OpRead })
	polls := &hold{on: func(op wire.Op) bool { return op == wire.OpEvents }, over: make(chan struct{})}
	s.cable.also.Store(polls)
	done := make(chan error, 1)
	go func() { _, err := plain.ReadAt(s.ctx, make([]byte, 4096), 0); done <- err }()
	<-reads.hit
	s.expire()
	close(reads.over)
	s.lost("the read", <-done)
	close(polls.over)
}

// The session ends before the service has heard that a file was truncated. The handle must not write over the old
// content.
func TestALostTruncationFailsTheHandle(t *testing.T) {
	synctest.Test(t, testALostTruncationFailsTheHandle)
}

func testALostTruncationFailsTheHandle(t *testing.T) {
	s := newScene(t)
	var last *resume.File
	for _, name := range strings.Fields("a b c d e") { // the last ones are in a pack
		f, _, err := s.here.Create(s.ctx, rfs.RootInode, name, attr.CreateSpec{Mode: 0o600}, client.OpenWrite)
		s.ok(err)
		s.write(f, "old text", 0)
		s.ok(f.Close(s.ctx))
		last = f
	}
	s.ok(s.here.SyncDir(s.ctx, rfs.RootInode))
	h := s.cable.cut(all)
	f := s.open(s.here, last, client.OpenWrite|client.OpenTruncate)
	s.expire()
	close(h.over)
	s.has(s.open(s.others, last, client.OpenRead), "old text")
	_, err := s.here.Getattr(s.ctx, rfs.RootInode)
	s.ok(err)
	_, err = f.WriteAt(s.ctx, []byte("new"), 0)
	s.lost("a write", err)
}

// A batch counts no answer that comes after the session's end, and works again with the next session.
func TestBatchOverTheEndOfASession(t *testing.T) { synctest.Test(t, testBatchOverTheEndOfASession) }

func testBatchOverTheEndOfASession(t *testing.T) {
	s := newScene(t)
	f := s.create("f", strings.Repeat("x", 40<<10))
	try := func() (text string) {
		p := make([]byte, 3)
		s.here.TryReads(s.ctx, 1, func(int) (*resume.File, []byte, int64) { return f, p, 100 }, func(_, got int, _ bool) { text = string(p[:got]) })
		return text
	}
	h := s.cable.cut(all)
	done := make(chan string)
	go func() { done <- try() }()
	<-h.hit
	s.expire()
	close(h.over)
	if text := <-done; text != "" {
		t.Errorf("a batch of an ended session reads %q", text)
	}
	_, err := f.ReadAt(s.ctx, make([]byte, 3), 39<<10) // a long read would begin a stream, which batches leave to read-ahead
	s.ok(err)
	if text := try(); text != "xxx" {
		t.Errorf("a batch of the next session reads %q", text)
	}
	s.has(f, strings.Repeat("x", 40<<10))
}
