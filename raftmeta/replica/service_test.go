package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

func (c *cluster) mkdir(cl *session.Client, name string) {
	c.T.Helper()
	metatest.Must[attr.Attr](c.T)(cl.Mkdir(c.Ctx(), rfs.RootInode, name, 0o755, 0, 0))
}

// level waits until replica i has applied what the leader has.
func (c *cluster) level(i int) {
	c.T.Helper()
	c.Eventually(fmt.Sprint("replica ", i, " that is level"), func() bool {
		l := c.Leader()
		mine, theirs := c.Replicas[i].R.Stats(), c.Replicas[l].R.Stats()
		return mine.Applied >= theirs.Applied && theirs.Applied > attr.InitIndex
	})
}

// same compares the states of two replicas, key by key.
func (c *cluster) same(i, j int) {
	c.T.Helper()
	c.Eventually("equal states", func() bool {
		a, b := c.dump(i), c.dump(j)
		return a == b
	})
}

func (c *cluster) dump(i int) string {
	c.T.Helper()
	v := c.Replicas[i].R.st.View()
	defer v.Close()
	var b strings.Builder
	metatest.OK(c.T, scanAll(v, func(k, val []byte) error {
		fmt.Fprintf(&b, "%x=%x\n", k, val)
		return nil
	}))
	return b.String()
}

func TestARestartKeepsEverything(t *testing.T) { synctest.Test(t, testARestartKeepsEverything) }

func testARestartKeepsEverything(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.OK(t, cl.Lock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}, false))
	before := c.dump(0)
	c.Stop(0)
	c.Start(0, false)
	if after := c.dump(0); !strings.Contains(after, before[:strings.Index(before, "46=")]) {
		t.Error("the state changed")
	}
	os := metatest.Must[[]attr.Opener](t)(cl.Openers(c.Ctx(), o.Attr.Inode))
	if len(os) != 1 || os[0].Session != cl.Session() || os[0].Cache != attr.CacheReadWrite {
		t.Errorf("openers %+v", os)
	}
	l := metatest.Must[*attr.LockSpec](t)(cl.TestLock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 2, Type: attr.ReadLock, End: 0}))
	if l == nil || l.Owner != 1 || l.Session != cl.Session() {
		t.Errorf("lock %+v", l)
	}
}

func TestSnapshotForOneThatWasAway(t *testing.T) { synctest.Test(t, testSnapshotForOneThatWasAway) }

func testSnapshotForOneThatWasAway(t *testing.T) {
	c := began(t, 3, func(o *Options) { o.LogEntries = 20 })
	c.sync = true
	cl := c.session(attr.Events{})
	away := (c.Leader() + 1) % 3
	id := c.Replicas[away].R.ID()
	c.Stop(away)
	c.away(id)
	for i := range 120 {
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	if first := c.Replicas[c.Leader()].R.Stats().LogFirst; first < 50 {
		t.Fatalf("the log still begins at %d", first)
	}
	c.Start(away, false)
	c.level(away)
	c.same(away, c.Leader())
	c.Stop(away) // and again from what the snapshot left
	c.mkdir(cl, "last")
	c.Start(away, false)
	c.level(away)
	c.same(away, c.Leader())
}

// A log of few but long entries is bounded, too.
func TestTheLogIsBoundedInBytes(t *testing.T) { synctest.Test(t, testTheLogIsBoundedInBytes) }

func testTheLogIsBoundedInBytes(t *testing.T) {
	c := began(t, 1, func(o *Options) { o.LogBytes = 1 << 20 })
	cl := c.session(attr.Events{})
	d := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0))
	for i := range 40 {
		metatest.OK(t, cl.Setxattr(c.Ctx(), d.Inode, fmt.Sprint("user.", i), make([]byte, attr.MaxXattr), 0))
	}
	if s := c.Replicas[0].R.Stats(); s.LogFirst < s.LogLast/2 {
		t.Errorf("the log has entries %d to %d", s.LogFirst, s.LogLast)
	}
	c.Stop(0)
	c.Start(0, false)
	metatest.Must[[]byte](t)(cl.Getxattr(c.Ctx(), d.Inode, "user.0"))
}

func TestAReplicaJoinsAndOneLeaves(t *testing.T) { synctest.Test(t, testAReplicaJoinsAndOneLeaves) }

func testAReplicaJoinsAndOneLeaves(t *testing.T) {
	c := began(t, 3, func(o *Options) { o.LogEntries = 20 })
	c.sync = true
	cl := c.session(attr.Events{})
	for i := range 60 {
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	i := c.Add(true)
	id := metatest.Must[uint64](t)(cl.AddMember(c.Ctx(), c.Replicas[i].Addr))
	if again := metatest.Must[uint64](t)(cl.AddMember(c.Ctx(), c.Replicas[i].Addr)); id != 4 || again != id {
		t.Fatalf("added as %d, then %d", id, again)
	}
	c.level(i)
	c.same(i, c.Leader())
	// The leader goes: another takes over, and the new one counts for the quorum.
	gone := c.Leader()
	goneID := c.Replicas[gone].R.ID()
	metatest.OK(t, cl.RemoveMember(c.Ctx(), goneID))
	c.Eventually("the removed one to know", func() bool { return c.Replicas[gone].R.lead.Load() == nil })
	c.Stop(gone)
	c.mkdir(cl, "after")
	ms := metatest.Must[[]attr.Member](t)(cl.Members(c.Ctx()))
	if len(ms) != 3 || ms[2].ID != 4 || ms[2].Learner {
		t.Fatalf("members %+v", ms)
	}
	for _, m := range ms {
		if m.ID == goneID {
			t.Errorf("%d is still a member", goneID)
		}
	}
	// Started again, it learns from the others that it was removed.
	c.Start(gone, false)
	c.Eventually("the removed one to learn of it", func() bool { return c.Replicas[gone].R.removed() })
	if err := cl.RemoveMember(c.Ctx(), 99); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("removing nobody: %v", err)
	}
}

func TestTheLastReplicaStays(t *testing.T) { synctest.Test(t, testTheLastReplicaStays) }

func testTheLastReplicaStays(t *testing.T) {
	c := began(t, 1, nil)
	if err := c.client().RemoveMember(c.Ctx(), 1); !errors.Is(err, rfs.ErrInvalid) {
		t.Errorf("removed: %v", err)
	}
}

func TestInitIsDoneOnce(t *testing.T) { synctest.Test(t, testInitIsDoneOnce) }

func testInitIsDoneOnce(t *testing.T) {
	c := newCluster(t, 3, nil)
	cl := c.client()
	short, cancel := context.WithTimeout(c.Ctx(), 200*time.Millisecond)
	defer cancel()
	if _, err := cl.Lookup(short, rfs.RootInode, "x"); !errors.Is(err, rfs.ErrUnavailable) || !strings.Contains(err.Error(), "belongs to no cluster") {
		t.Errorf("before init: %v", err)
	}
	c.Stop(2)
	if _, err := cl.ClusterInit(c.CtxFor(3 * time.Second)); err == nil || !strings.Contains(err.Error(), c.Replicas[2].Addr.Address) {
		t.Errorf("init without replica 2: %v", err)
	}
	c.Start(2, false)
	id := metatest.Must[rfs.UUID](t)(cl.ClusterInit(c.Ctx()))
	if id != metatest.ClusterID {
		t.Errorf("cluster %v", id)
	}
	c.Leader()
	c.Eventually("a second init that is refused", func() bool {
		_, err := cl.ClusterInit(c.Ctx())
		return errors.Is(err, rfs.ErrExist)
	})
}

func TestNoQuorum(t *testing.T) { synctest.Test(t, testNoQuorum) }

func testNoQuorum(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.session(attr.Events{})
	c.Stop(1)
	c.Stop(2)
	_, err := cl.Mkdir(c.CtxFor(1500*time.Millisecond), rfs.RootInode, "d", 0o755, 0, 0)
	if !errors.Is(err, rfs.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("without a quorum: %v", err)
	}
	for _, s := range c.Replicas {
		if !strings.Contains(err.Error(), s.Addr.Address) {
			t.Errorf("%v does not name %v", err, s.Addr)
		}
	}
	soft, err := session.NewClient(session.Config{Replicas: c.Addrs(), Transport: c.Transport("soft"), Arena: c.Arena, Timeout: 300 * time.Millisecond})
	metatest.OK(t, err)
	defer soft.Close(context.Background())
	if _, err := soft.Getattr(context.Background(), rfs.RootInode); !errors.Is(err, rfs.ErrUnavailable) {
		t.Errorf("soft: %v", err)
	}
	c.Start(1, false)
	c.mkdir(cl, "d2")
}

func TestADamagedLog(t *testing.T) { synctest.Test(t, testADamagedLog) }

func testADamagedLog(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	c.mkdir(cl, "d")
	r := c.Replicas[0].R
	last := r.Stats().LogLast
	damaged := binary.LittleEndian.AppendUint32(nil, 7)
	c.Stop(0)
	o := r.opts
	db := metatest.Must[*pebble.DB](t)(pebble.Open(o.Dir, &pebble.Options{FS: o.FS}))
	metatest.OK(t, db.Set(binary.BigEndian.AppendUint64([]byte{'l'}, last-1), append(damaged, "not an entry"...), pebble.Sync))
	metatest.OK(t, db.Close())
	_, err := Open(o)
	if !errors.Is(err, rfs.ErrCorrupt) || !strings.Contains(err.Error(), o.Dir) || !strings.Contains(err.Error(), "rfs meta remove") {
		t.Fatalf("a damaged log: %v", err)
	}
}

// holder is a session that does as it is told by events.
type holder struct {
	*session.Client
	mu     sync.Mutex
	grants map[rfs.InodeID]uint64
	recall chan attr.Recall
}

func (c *cluster) holder(flush func(h *holder, ino rfs.InodeID)) *holder {
	h := &holder{grants: map[rfs.InodeID]uint64{}, recall: make(chan attr.Recall, 16)}
	ready := make(chan struct{})
	h.Client = c.session(attr.Events{
		Recall: func(r attr.Recall) {
			<-ready
			h.mu.Lock()
			stale := r.At < h.grants[r.Inode]
			h.mu.Unlock()
			if !stale && flush != nil {
				flush(h, r.Inode)
			}
			h.recall <- r
		},
		SizeWanted: func(ino rfs.InodeID) {
			<-ready
			if flush != nil {
				flush(h, ino)
			}
		},
	})
	close(ready)
	return h
}

func TestASecondOpenRecallsTheCache(t *testing.T) { synctest.Test(t, testASecondOpenRecallsTheCache) }

func testASecondOpenRecallsTheCache(t *testing.T) {
	c := began(t, 3, nil)
	a := c.holder(func(h *holder, ino rfs.InodeID) {
		metatest.Must[attr.Attr](t)(h.Commit(c.Ctx(), ino, attr.CommitSpec{Size: 1234, Mtime: 5}))
	})
	b := c.session(attr.Events{})
	o := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	if at := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), o.Attr.Inode)); at.Size != 1234 || !at.Writers {
		t.Errorf("the writer was not asked: %+v", at)
	}
	metatest.Must[attr.Attr](t)(a.Commit(c.Ctx(), o.Attr.Inode, attr.CommitSpec{Size: 1, Exact: true}))
	p := metatest.Must[attr.OpenResult](t)(b.Open(c.Ctx(), o.Attr.Inode, attr.OpenRead))
	if p.Cache != attr.CacheNone || p.Attr.Size != 1234 || p.Grant <= o.Grant {
		t.Errorf("opened %+v", p)
	}
	if r := <-a.recall; r.Mode != attr.CacheNone || r.Inode != o.Attr.Inode || r.At < p.Grant {
		t.Errorf("recalled %+v", r)
	}
	// Released files are closed soon, and then another may cache again.
	a.Release(o.Attr.Inode, attr.OpenWrite)
	b.Release(o.Attr.Inode, attr.OpenRead)
	c.Eventually("closed file", func() bool {
		return len(metatest.Must[[]attr.Opener](t)(a.Openers(c.Ctx(), o.Attr.Inode))) == 0
	})
}

// A leader that dies while it recalls leaves the recall to the next.
func TestARecallOutlivesItsLeader(t *testing.T) { synctest.Test(t, testARecallOutlivesItsLeader) }

func testARecallOutlivesItsLeader(t *testing.T) {
	c := began(t, 3, nil)
	hold := make(chan struct{})
	a := c.holder(func(*holder, rfs.InodeID) { <-hold })
	b := c.session(attr.Events{})
	o := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	opened := make(chan error, 1)
	go func() {
		_, err := b.Open(c.Ctx(), o.Attr.Inode, attr.OpenRead)
		opened <- err
	}()
	c.Eventually("open that waits", func() bool {
		return len(metatest.Must[[]attr.Opener](t)(a.Openers(c.Ctx(), o.Attr.Inode))) == 2
	})
	l := c.Leader()
	c.Stop(l)
	c.Leader()
	select {
	case err := <-opened:
		t.Fatalf("opened before the cache was flushed: %v", err)
	default:
	}
	close(hold)
	metatest.OK(t, <-opened)
	for _, x := range metatest.Must[[]attr.Opener](t)(a.Openers(c.Ctx(), o.Attr.Inode)) {
		if x.Cache != attr.CacheNone {
			t.Errorf("opener %+v", x)
		}
	}
}

func TestBlockedLocks(t *testing.T) { synctest.Test(t, testBlockedLocks) }

func testBlockedLocks(t *testing.T) {
	c := began(t, 3, nil)
	a, b := c.session(attr.Events{}), c.session(attr.Events{})
	ino := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	w := attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: ^uint64(0)}
	metatest.OK(t, a.Lock(c.Ctx(), ino, w, true))
	if err := b.Lock(c.Ctx(), ino, w, false); !errors.Is(err, rfs.ErrWouldBlock) {
		t.Fatalf("a held lock: %v", err)
	}
	waits := func() int {
		return c.Replicas[c.Leader()].R.st.Summary().Waits
	}
	// A wait that is given up leaves nothing behind.
	ctx, cancel := context.WithCancel(c.Ctx())
	done := make(chan error, 1)
	go func() { done <- b.Lock(ctx, ino, w, true) }()
	c.Eventually("wait", func() bool { return waits() > 0 })
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("given up: %v", err)
	}
	c.Eventually("wait that is gone", func() bool { a.Unlink(c.Ctx(), ino, ""); return waits() == 0 })
	// One that goes on is granted, through a change of leader.
	go func() { done <- b.Lock(c.Ctx(), ino, w, true) }()
	c.Eventually("wait", func() bool { return waits() > 0 })
	c.Stop(c.Leader())
	c.Leader()
	metatest.OK(t, a.Lock(c.Ctx(), ino, attr.LockSpec{Owner: 1, End: ^uint64(0)}, false))
	metatest.OK(t, <-done)
	if err := a.Lock(c.Ctx(), ino, w, false); !errors.Is(err, rfs.ErrWouldBlock) {
		t.Errorf("after the grant: %v", err)
	}
	metatest.OK(t, b.CloseSession(c.Ctx()))
	metatest.OK(t, a.Lock(c.Ctx(), ino, w, false))
}

// storage answers the data requests of targets, and counts them.
type storage struct {
	mu      sync.Mutex
	deleted map[rfs.TargetID]map[rfs.InodeID]bool
	trimmed map[rfs.TargetID]uint32
	extent  int64
	cut     map[uint32]bool // stripes that a truncation cut off, and that the target which missed it still has until they are settled
	calls   map[wire.Op]int
	hold    func(rfs.TargetID) wire.Status // see refuse
}

func (s *storage) ServeRPC(ctx context.Context, r transport.Request) {
	h, err := wire.DecodeCommon(r.Header())
	s.mu.Lock()
	hold := s.hold
	s.mu.Unlock()
	if hold != nil {
		if st := hold(h.Target); st != wire.StatusOK {
			r.Reply(st, nil, nil, 0)
			return
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		r.Reply(wire.StatusBadRequest, nil, nil, 0)
		return
	}
	var rep []byte
	if s.deleted[h.Target] == nil {
		s.deleted[h.Target] = map[rfs.InodeID]bool{}
	}
	s.calls[r.Op()]++
	switch r.Op() {
	case wire.OpDelete:
		s.deleted[h.Target][h.Key.Inode] = true
	case wire.OpExtents:
		q, err := wire.DecodeInodeRequest(r.Header())
		if err != nil {
			r.Reply(wire.StatusBadRequest, nil, nil, 0)
			return
		}
		rep = wire.AppendInodeReply(nil, s.answer(&q))
	case wire.OpResolve:
		delete(s.cut, h.Key.Stripe)
	case wire.OpPurge:
		q, err := wire.DecodeInodeRequest(r.Header())
		if err != nil {
			r.Reply(wire.StatusBadRequest, nil, nil, 0)
			return
		}
		rep = wire.AppendInodeReply(nil, &wire.InodeReply{Count: s.delete(h.Target, q.Inodes)})
	case wire.OpRelay:
		q, err := wire.DecodeRelay(r.Header())
		if err != nil {
			r.Reply(wire.StatusBadRequest, nil, nil, 0)
			return
		}
		rep = s.relay(&q)
	case wire.OpTrim:
		s.trimmed[h.Target] = h.Key.Stripe
	case wire.OpExtent:
		s.extent += 1000
		rep = wire.AppendExtentReply(nil, s.extent)
	}
	r.Reply(wire.StatusOK, rep, nil, 0)
}

// refuse has f called before each request, which is refused with a status other than OK.
func (s *storage) refuse(f func(rfs.TargetID) wire.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hold = f
}

// relay deletes the inodes of a RELAY on its targets.
func (s *storage) relay(q *wire.Relay) []byte {
	found := make([]uint32, len(q.Targets))
	for i, id := range q.Targets {
		found[i] = s.delete(id, q.Inodes)
	}
	return wire.AppendRelayReply(nil, found)
}

// delete deletes the inodes of a list on a target.
func (s *storage) delete(id rfs.TargetID, l wire.Inodes) (n uint32) {
	if s.deleted[id] == nil {
		s.deleted[id] = map[rfs.InodeID]bool{}
	}
	for x := range l.From(0) {
		for ino := x.First; ino < x.End; ino++ {
			s.deleted[id][ino] = true
			n++
		}
	}
	return n
}

// answer handles the first three inodes of a list.
func (s *storage) answer(q *wire.InodeRequest) *wire.InodeReply {
	rep := new(wire.InodeReply)
	for x := range q.Inodes.From(q.Key.Inode) {
		for ino := x.First; ino < x.End; ino++ {
			if rep.Count == 3 {
				rep.Next = ino
				return rep
			}
			rep.Count++
			s.extent += 1000
			end := s.extent
			for stripe := range s.cut {
				if q.Target == missedTrim {
					end = max(end, int64(stripe+1)*int64(q.K)*int64(q.Unit))
				}
			}
			rep.Ends = append(rep.Ends, wire.InodeEnd{Inode: ino, End: end})
		}
	}
	return rep
}

// missedTrim is the target that still has storage.cut.
var missedTrim = rfs.UUID{1, 2}

// storages serves the six targets of began's pool.
func (c *cluster) storages(cl *session.Client) *storage {
	c.T.Helper()
	s := &storage{deleted: map[rfs.TargetID]map[rfs.InodeID]bool{}, trimmed: map[rfs.TargetID]uint32{}, calls: map[wire.Op]int{}}
	addr := c.Addr("storage")
	l := c.Listen(addr)
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	tr := c.Transport("storage")
	go func() { served <- tr.Serve(ctx, l, s) }()
	c.T.Cleanup(func() { cancel(); <-served })
	m := metatest.Must[*placement.Map](c.T)(cl.Map(c.Ctx(), 1))
	n := m.Nodes[0]
	n.Addr = addr
	metatest.OK(c.T, cl.RegisterNode(c.Ctx(), n))
	return s
}

func TestRemovedFilesAreDeletedOnEachTarget(t *testing.T) {
	for _, v := range []placement.Version{placement.Version1, placement.Version2} {
		simnet.Run(t, fmt.Sprint("version", v), func(t *testing.T) {
			s := removeFiles(t, v)
			s.mu.Lock()
			defer s.mu.Unlock()
			if relayed := s.calls[wire.OpRelay] > 0; relayed != (v == placement.Version2) || relayed == (s.calls[wire.OpDelete] > 0 && s.calls[wire.OpSync] > 0) {
				t.Errorf("calls %v", s.calls)
			}
		})
	}
}

// removeFiles removes files of a cluster while a target is down, and waits until all targets have deleted them.
func removeFiles(t *testing.T, v placement.Version) *storage {
	c := began(t, 3, func(o *Options) { o.newest = v })
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	down := rfs.UUID{1, 5}
	metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), rfs.UUID{}, []attr.TargetReport{{Target: down, Failed: true, Detail: "test"}}, 0))
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	if m.IsUp(down) {
		t.Fatal("a target whose daemon says that it failed is up")
	}
	files := map[rfs.InodeID]bool{}
	for i := range 20 {
		n := fmt.Sprint("f", i)
		o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, n, attr.CreateSpec{Open: attr.OpenWrite}))
		files[o.Attr.Inode] = true
		metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), rfs.RootInode, n))
		cl.Release(o.Attr.Inode, attr.OpenWrite)
	}
	all := func(id rfs.TargetID) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.deleted[id]) == len(files)
	}
	for i := range byte(5) {
		c.Eventually(fmt.Sprint("files deleted on target ", i), func() bool { return all(rfs.UUID{1, i}) })
	}
	if n := c.Replicas[c.Leader()].R.Stats().Purges; n != 20 || all(down) {
		t.Errorf("%d files wait for the target that is down, want 20", n)
	}
	c.Stop(c.Leader()) // the next goes on
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: down, Node: m.Nodes[0].ID, Name: "t5", Capacity: 1 << 40}, false))
	c.Eventually("files deleted on the target that was down", func() bool { return all(down) })
	c.Eventually("empty queue", func() bool { return c.Replicas[c.Leader()].R.Stats().Purges == 0 })
	return s
}

// A small file concerns the targets of one slot. No other one is called for it.
func TestRemovedSmallFilesConcernFewTargets(t *testing.T) {
	synctest.Test(t, testRemovedSmallFilesConcernFewTargets)
}

func testRemovedSmallFilesConcernFewTargets(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	pool := metatest.Must[rfs.PoolID](t)(cl.CreatePool(c.Ctx(), attr.PoolSpec{Name: "two", Scheme: placement.Scheme{K: 1, M: 1}, Slots: 16}))
	dir := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0)).Inode
	metatest.OK(t, cl.SetPool(c.Ctx(), dir, pool))
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), dir, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.Must[attr.Attr](t)(cl.CloseFile(c.Ctx(), o.Attr.Inode, attr.OpenWrite, attr.CommitSpec{Size: 1, Stripes: new(uint32(1))}))
	metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), dir, "f"))
	metatest.OK(t, cl.Settle(c.Ctx(), dir))
	r := c.Replicas[c.Leader()].R
	c.Eventually("empty queue", func() bool { return r.Stats().Purges == 0 })
	_, slot, err := r.st.Map().Slot(o.Attr.Layout, 0)
	metatest.OK(t, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range byte(6) {
		if id := (rfs.UUID{1, i}); s.deleted[id][o.Attr.Inode] != (slot.Index(id) >= 0) {
			t.Errorf("target %d has heard of the file: %v; the file's are %v", i, s.deleted[id], slot.Members)
		}
	}
	if s.calls[wire.OpPurge] != 2 || s.calls[wire.OpRelay] > 0 {
		t.Errorf("calls %v, want 2 for the targets of a slot", s.calls)
	}
}

// A target that restarts forgets what it was told to delete. While another one still has the files, it hears of them
// again.
func TestATargetThatRestartsHearsAgainOfRemovedFiles(t *testing.T) {
	synctest.Test(t, testATargetThatRestartsHearsAgainOfRemovedFiles)
}

func testATargetThatRestartsHearsAgainOfRemovedFiles(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	restarts, away := rfs.UUID{1, 2}, rfs.UUID{1, 5}
	metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), rfs.UUID{}, []attr.TargetReport{{Target: away, Failed: true, Detail: "test"}}, 0))
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), rfs.RootInode, "f"))
	cl.Release(o.Attr.Inode, attr.OpenWrite)
	heard := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.deleted[restarts][o.Attr.Inode]
	}
	c.Eventually("file deleted on the target", heard)
	r := c.Replicas[c.Leader()].R
	c.Eventually("its cursor stored", func() bool { return r.st.PurgeCursors()[restarts].At > 0 })
	s.mu.Lock()
	s.deleted[restarts] = map[rfs.InodeID]bool{}
	s.mu.Unlock()
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), *m.Target(restarts), true))
	c.Eventually("file deleted once more", heard)
}

// A daemon that has just started does not know its target yet. The target hears of the removed files later.
func TestATargetThatIsNotOpenYetHearsOfRemovedFilesLater(t *testing.T) {
	synctest.Test(t, testATargetThatIsNotOpenYetHearsOfRemovedFilesLater)
}

func testATargetThatIsNotOpenYetHearsOfRemovedFilesLater(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	late := rfs.UUID{1, 2}
	var asked atomic.Int64
	s.refuse(func(id rfs.TargetID) wire.Status {
		if id == late && asked.Add(1) == 1 {
			return wire.StatusNotFound
		}
		return wire.StatusOK
	})
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), rfs.RootInode, "f"))
	cl.Release(o.Attr.Inode, attr.OpenWrite)
	c.Eventually("file deleted on the target", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.deleted[late][o.Attr.Inode]
	})
}

// A target that does not answer holds up no other one.
func TestASlowTargetHoldsUpOnlyItself(t *testing.T) {
	synctest.Test(t, testASlowTargetHoldsUpOnlyItself)
}

func testASlowTargetHoldsUpOnlyItself(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	slow, release := rfs.UUID{1, 2}, make(chan struct{})
	s.refuse(func(id rfs.TargetID) wire.Status {
		if id == slow {
			<-release
		}
		return wire.StatusOK
	})
	defer close(release)
	for i := range 3 {
		n := fmt.Sprint("f", i)
		o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, n, attr.CreateSpec{Open: attr.OpenWrite}))
		metatest.Must[attr.Attr](t)(cl.Unlink(c.Ctx(), rfs.RootInode, n))
		cl.Release(o.Attr.Inode, attr.OpenWrite)
		for j := range byte(6) {
			id := rfs.UUID{1, j}
			c.Eventually(fmt.Sprint("file ", i, " deleted on target ", j), func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.deleted[id][o.Attr.Inode] || id == slow
			})
		}
	}
}

func TestTheCleanerFinishesForTheDead(t *testing.T) {
	synctest.Test(t, testTheCleanerFinishesForTheDead)
}

func testTheCleanerFinishesForTheDead(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	g := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "g", attr.CreateSpec{Open: attr.OpenWrite}))
	stripe := o.Attr.Layout.StripeSize()
	old := &attr.CommitSpec{Size: 5 * stripe}
	metatest.Must[attr.Attr](t)(cl.Setattr(c.Ctx(), o.Attr.Inode, attr.SetAttr{Size: new(3*stripe + 1), Tag: rfs.Tag{HLC: 9}, Commit: old}))
	m := metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), 1))
	for i := range byte(4) { // with most targets down, a returning target would find nobody that knows
		metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), rfs.UUID{}, []attr.TargetReport{{Target: rfs.UUID{1, i}, Failed: true}}, 0))
	}
	// The session ends as if its lease had.
	r := c.Replicas[c.Leader()].R
	r.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(cl.Session())}, Expired: true}}})
	c.Eventually("truncation on the others", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.trimmed) == 2
	})
	for i := range byte(4) {
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{1, i}, Node: m.Nodes[0].ID, Name: fmt.Sprint("t", i), Capacity: 1 << 40}, true))
	}
	b := c.session(attr.Events{})
	s.mu.Lock()
	if s.extent != 0 {
		t.Error("the size was asked for while the targets still took what the dead session sent")
	}
	s.mu.Unlock()
	c.fence(b, m)
	p := metatest.Must[attr.OpenResult](t)(b.Open(c.Ctx(), g.Attr.Inode, attr.OpenRead))
	if p.Attr.Size < 6000 {
		t.Errorf("opened with size %d: it was to be recovered first", p.Attr.Size)
	}
	for i := range byte(4) { // a truncation is durable only in slots that are in sync
		var synced []placement.SlotEpoch
		for _, sl := range metatest.Must[*placement.Map](t)(b.RefreshMap(c.Ctx())).Pools[0].Slots {
			synced = append(synced, placement.SlotEpoch{Pool: m.Pools[0].ID, Slot: sl.ID, Epoch: sl.Epoch})
		}
		metatest.Must[rfs.Epoch](t)(b.SlotsSynced(c.Ctx(), rfs.UUID{1, i}, synced))
	}
	c.Eventually("swept truncation", func() bool {
		a := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), o.Attr.Inode))
		return len(a.Trims) == 1 && a.Trims[0].Swept && a.Size == 3*stripe+1
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.trimmed) != 6 || s.trimmed[rfs.UUID{1, 0}] != 4 {
		t.Errorf("trimmed %v", s.trimmed)
	}
}

// A target that was away during a truncation still has the bytes that it cut off. They are not taken for those of a
// writer that died.
func TestACutEndDoesNotComeBackWithItsTarget(t *testing.T) {
	synctest.Test(t, testACutEndDoesNotComeBackWithItsTarget)
}

func testACutEndDoesNotComeBackWithItsTarget(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	ino := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	s.mu.Lock()
	s.cut = map[uint32]bool{}
	for stripe := range uint32(20) {
		s.cut[1+stripe] = true
	}
	s.mu.Unlock()
	m := metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), 1))
	metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), rfs.UUID{}, []attr.TargetReport{{Target: missedTrim, Failed: true}}, 0))
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: missedTrim, Node: m.Nodes[0].ID, Name: "back", Capacity: 1 << 40}, true))

	end := &metapb.EndSession{Sessions: []uint32{uint32(cl.Session())}, Expired: true}
	c.Replicas[c.Leader()].R.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	b := c.session(attr.Events{})
	c.fence(b, m)
	a := metatest.Must[attr.OpenResult](t)(b.Open(c.Ctx(), ino, attr.OpenRead)).Attr
	if a.Size == 0 || a.Size > a.Layout.StripeSize() {
		t.Errorf("the file has %d bytes, and its stripes %d", a.Size, a.Layout.StripeSize())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.cut) > 0 {
		t.Errorf("stripes %v were not settled", s.cut)
	}
}

// The cleaner asks only the targets of the stripes that a dead client's truncation cut off.
func TestTheCleanerTrimsWhereTheBytesAre(t *testing.T) {
	synctest.Test(t, testTheCleanerTrimsWhereTheBytesAre)
}

func testTheCleanerTrimsWhereTheBytesAre(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	s := c.storages(cl)
	node := metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), 1)).Nodes[0]
	for i := range byte(34) {
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{2, i}, Node: node.ID, Name: fmt.Sprint("more", i), Capacity: 1 << 40}, true))
	}
	pool := metatest.Must[rfs.PoolID](t)(cl.CreatePool(c.Ctx(), attr.PoolSpec{Name: "wide", Scheme: placement.Scheme{K: 4, M: 2}, Slots: 64}))
	metatest.OK(t, cl.SetPool(c.Ctx(), rfs.RootInode, pool))
	a := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr
	old := &attr.CommitSpec{Size: 10 * a.Layout.StripeSize()}
	metatest.Must[attr.Attr](t)(cl.Setattr(c.Ctx(), a.Inode, attr.SetAttr{Size: new(9 * a.Layout.StripeSize()), Tag: rfs.Tag{HLC: 9}, Commit: old}))
	end := &metapb.EndSession{Sessions: []uint32{uint32(cl.Session())}, Expired: true}
	c.Replicas[c.Leader()].R.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	b := c.session(attr.Events{})
	c.Eventually("swept truncation", func() bool {
		a := metatest.Must[attr.Attr](t)(b.GetattrLazy(c.Ctx(), a.Inode))
		return len(a.Trims) == 1 && a.Trims[0].Swept
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.trimmed) != 6 {
		t.Errorf("%d of 40 targets were asked for a stripe on 6", len(s.trimmed))
	}
}

// A target that is silent for a lease is down; one that comes back is told so.
func TestSilentTargetsGoDown(t *testing.T) { synctest.Test(t, testSilentTargetsGoDown) }

func testSilentTargetsGoDown(t *testing.T) {
	c := began(t, 3, nil)
	for i := range c.Replicas { // they start again with a lease that ends
		c.Stop(i)
	}
	c.options = func(o *Options) { o.TargetLease = productionLease }
	for i := range c.Replicas {
		c.Start(i, false)
	}
	changed := make(chan *placement.Map, 64)
	cl := c.session(attr.Events{MapChanged: func(m *placement.Map) { changed <- m }})
	metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), 1))
	node := cl.CachedMap().Nodes[0].ID
	id := rfs.UUID{1, 0}
	others := func() (up int) {
		m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
		for i := range byte(5) {
			if m.IsUp(rfs.UUID{1, i + 1}) {
				up++
			}
		}
		return up
	}
	c.Eventually("five silent targets down", func() bool {
		metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), node, []attr.TargetReport{{Target: id, Capacity: 1 << 40}}, 0))
		return others() == 0
	})
	<-changed
	h := metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), node, []attr.TargetReport{{Target: rfs.UUID{1, 3}, Capacity: 1 << 40}}, 0))
	if len(h.Down) != 1 || h.Lease != productionLease {
		t.Errorf("reply %+v", h)
	}
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{1, 3}, Node: node, Name: "t3", Capacity: 1 << 40}, true))
	if m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx())); !m.IsUp(rfs.UUID{1, 3}) || m.Readable(&m.Pools[0].Slots[0], m.Pools[0].Slots[0].Index(rfs.UUID{1, 3})) {
		t.Error("it is not up, or is read before it has synced")
	}
}

// Long requests and answers go as payload.
func TestLongMessages(t *testing.T) { synctest.Test(t, testLongMessages) }

func testLongMessages(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.session(attr.Events{})
	value := []byte(strings.Repeat("v", attr.MaxXattr))
	metatest.OK(t, cl.Setxattr(c.Ctx(), rfs.RootInode, "user.long", value, 0))
	if got := metatest.Must[[]byte](t)(cl.Getxattr(c.Ctx(), rfs.RootInode, "user.long")); string(got) != string(value) {
		t.Errorf("%d bytes came back", len(got))
	}
	long := strings.Repeat("n", 250)
	for i := range 300 {
		c.mkdir(cl, fmt.Sprintf("%s%d", long, i))
	}
	ents, eof, err := cl.Readdir(c.Ctx(), rfs.RootInode, 0, 0, true)
	if err != nil || !eof || len(ents) != 300 || ents[0].Attr == nil {
		t.Errorf("%d entries, %v, %v", len(ents), eof, err)
	}
	if _, err := cl.Mkdir(c.Ctx(), rfs.RootInode, strings.Repeat("n", 256), 0, 0, 0); !errors.Is(err, rfs.ErrNameTooLong) {
		t.Errorf("a long name: %v", err)
	}
}

func TestOptionsSayAllThatIsWrong(t *testing.T) {
	_, err := Open(Options{Tick: -1})
	for _, w := range []string{"no directory", "no address", "no transport", "tick"} {
		if err == nil || !strings.Contains(err.Error(), w) {
			t.Errorf("%v does not say %q", err, w)
		}
	}
	if _, err := session.NewClient(session.Config{Timeout: -1}); err == nil || !strings.Contains(err.Error(), "no arena") {
		t.Errorf("client: %v", err)
	}
}

func TestClusterOfThree(t *testing.T) { synctest.Test(t, testClusterOfThree) }

func testClusterOfThree(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.session(attr.Events{})
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "file", attr.CreateSpec{Mode: 0o644, Open: attr.OpenRead | attr.OpenWrite, Excl: true}))
	if !o.Created || o.Cache != attr.CacheReadWrite || o.Attr.Layout.K != 4 {
		t.Fatalf("created %+v", o)
	}
	a := metatest.Must[attr.Attr](t)(cl.Commit(c.Ctx(), o.Attr.Inode, attr.CommitSpec{Size: 100}))
	if b := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, "file")); b.Size != 100 || b.Change != a.Change {
		t.Fatalf("looked up %+v after %+v", b, a)
	}
	m := metatest.Must[*placement.Map](t)(cl.Map(c.Ctx(), 1))
	if len(m.Targets) != 6 || len(m.Pools) != 1 {
		t.Fatalf("map %+v", m)
	}
	for _, s := range cl.ClusterStatus(c.Ctx()) {
		if s.Err != nil || s.ID == 0 || len(s.Members) != 3 {
			t.Errorf("status %+v", s)
		}
	}
}

func TestFilesSurviveTheirLeader(t *testing.T) { synctest.Test(t, testFilesSurviveTheirLeader) }

func testFilesSurviveTheirLeader(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.session(attr.Events{})
	for i := range 30 {
		if i == 10 || i == 20 {
			l := c.Leader()
			c.Stop(l)
			c.mkdir(cl, fmt.Sprint("without", i))
			c.Start(l, false)
		}
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	ents, eof, err := cl.Readdir(c.Ctx(), rfs.RootInode, 0, 0, true)
	metatest.OK(t, err)
	if len(ents) != 32 || !eof {
		t.Fatalf("%d entries, eof %v", len(ents), eof)
	}
	for i := range c.Replicas {
		c.level(i)
		c.same(i, c.Leader())
	}
}

// scanAll calls f with each key of a view, without the half, and its value.
func scanAll(v state.View, f func(k, v []byte) error) error {
	for from := v.First(); from != nil; {
		body, _, next, err := v.Chunk(from, nil)
		if err == nil {
			err = codec.Pairs(body, f)
		}
		if err != nil {
			return err
		}
		from = next
	}
	return nil
}

// fence has all targets say that they refuse the sessions which have ended.
func (c *cluster) fence(b *session.Client, m *placement.Map) {
	c.T.Helper()
	var all []attr.TargetReport
	for _, x := range m.Targets {
		all = append(all, attr.TargetReport{Target: x.ID, Capacity: x.Capacity})
	}
	h := metatest.Must[attr.HeartbeatReply](c.T)(b.Heartbeat(c.Ctx(), m.Nodes[0].ID, all, 0))
	metatest.Must[attr.HeartbeatReply](c.T)(b.Heartbeat(c.Ctx(), m.Nodes[0].ID, all, h.Cursor))
}
