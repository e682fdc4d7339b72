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

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

var stormKey, quietKey = fair.Key{User: fair.User(7), Job: fair.Job("storm")}, fair.Key{User: fair.User(8)}

// A storm repeats calls from many threads until it is stopped.
type storm struct {
	t     testing.TB
	ctx   context.Context
	stop  func()
	wg    sync.WaitGroup
	calls atomic.Int64 // that have succeeded
}

func newStorm(t testing.TB) *storm {
	ctx, cancel := context.WithCancel(fair.With(context.Background(), stormKey))
	s := &storm{t: t, ctx: ctx}
	s.stop = func() { cancel(); s.wg.Wait() }
	return s
}

func (s *storm) run(threads int, call func(context.Context) error) {
	for range threads {
		s.wg.Go(func() {
			for s.ctx.Err() == nil {
				if err := call(s.ctx); err != nil && s.ctx.Err() == nil {
					s.t.Error(err)
					return
				}
				s.calls.Add(1)
			}
		})
	}
}

// during returns how many calls succeed while f runs.
func (s *storm) during(f func()) int64 {
	before := s.calls.Load()
	f()
	return s.calls.Load() - before
}

var fileNumber atomic.Int64

func creating(cl *session.Client, dir rfs.InodeID) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := cl.Create(ctx, dir, fmt.Sprint("f", fileNumber.Add(1)), attr.CreateSpec{Mode: 0o600, Excl: true})
		return err
	}
}

func (c *cluster) newDir(cl *session.Client) rfs.InodeID {
	name := fmt.Sprint("d", fileNumber.Add(1))
	return metatest.Must[attr.Attr](c.T)(cl.Mkdir(c.Ctx(), rfs.RootInode, name, 0o777, 0, 0)).Inode
}

const entryTime = 5 * time.Millisecond

// slowCluster has one replica, which takes entryTime for each entry of its log.
func slowCluster(t *testing.T) *cluster {
	var r atomic.Pointer[Replica]
	var last uint64 // entries of the last batch
	c := began(t, 1, func(o *Options) {
		o.applying = func() func() {
			r := r.Load()
			if r == nil {
				return func() {}
			}
			time.Sleep(time.Duration(last) * entryTime) // afterwards, readers would wait with a mutex
			from := r.st.Summary().Index
			return func() { last = r.st.Summary().Index - from }
		}
	})
	r.Store(c.Replicas[0].R)
	return c
}

// A job keeps 4.5 s of work waiting, and has more threads on each client than a connection has channels.
func TestAStormHoldsNobodyElseUp(t *testing.T) { synctest.Test(t, testAStormHoldsNobodyElseUp) }

func testAStormHoldsNobodyElseUp(t *testing.T) {
	c, s := slowCluster(t), newStorm(t)
	defer s.stop()
	c.sync = true
	quiet, r := c.session(attr.Events{}), c.Replicas[0].R
	clients := []*session.Client{c.session(attr.Events{}), c.session(attr.Events{}), c.session(attr.Events{})}
	dir, ctx := c.newDir(quiet), fair.With(c.Ctx(), quietKey)
	file := metatest.Must[attr.OpenResult](t)(clients[0].Create(ctx, dir, "open", attr.CreateSpec{Open: attr.OpenWrite}))
	for _, cl := range clients {
		s.run(300, creating(cl, rfs.RootInode))
	}
	time.Sleep(3 * time.Second)
	if n := s.during(func() { time.Sleep(10 * time.Second) }); n < 1800 {
		t.Errorf("%d commands in the time for 2000", n)
	}
	if slices.ContainsFunc(clients, func(cl *session.Client) bool { return time.Now().After(cl.LeaseUntil()) }) {
		t.Error("a lease was not renewed in time")
	}
	if w := r.waits(); len(w) == 0 || w[0].Key != stormKey || w[0].Behind != stormKey {
		t.Errorf("waits: %+v", w)
	}
	const window = minWindow / commandCost
	for i, cl := range []*session.Client{quiet, clients[0]} {
		if n := s.during(func() { metatest.OK(t, creating(cl, dir)(ctx)) }); n > 2*window {
			t.Errorf("client %d: another user's command waited for %d of the storm", i, n)
		}
	}
	open := func() { metatest.Must[attr.OpenResult](t)(quiet.Open(ctx, file.Attr.Inode, attr.OpenRead)) }
	if n := s.during(open); n > 6*window {
		t.Errorf("an open with a recall waited for %d commands of the storm", n)
	}
}

// The excess of an overload waits in the clients, and these use the service fully again when it has ended.
func TestAnOverloadWaitsInTheClients(t *testing.T) { synctest.Test(t, testAnOverloadWaitsInTheClients) }

func testAnOverloadWaitsInTheClients(t *testing.T) {
	c, s := slowCluster(t), newStorm(t)
	defer s.stop()
	c.sync = true
	const window, threads = minWindow / commandCost, 200
	clients, gate := make([]*session.Client, 4), &c.Replicas[0].R.gates.commands
	c.Replicas[0].R.gates.window.saw(quietKey.User)
	for i := range clients {
		clients[i] = c.session(attr.Events{})
	}
	for _, cl := range clients {
		s.run(threads, creating(cl, rfs.RootInode))
	}
	time.Sleep(6 * time.Second)
	most := 0
	calls := s.during(func() {
		for range 30 {
			time.Sleep(100 * time.Millisecond)
			most = max(most, gate.Waiting())
		}
	})
	if most > 2*window || calls < 450 {
		t.Errorf("up to %d of %d requests waited at the gate, and %d ended in the time for 600", most, 4*threads, calls)
	}
}

// A user fills the backlog of a mount. Another user's changes are reported behind it.
func TestABusyUserKeepsAShortBacklog(t *testing.T) { synctest.Test(t, testABusyUserKeepsAShortBacklog) }

func testABusyUserKeepsAShortBacklog(t *testing.T) {
	c, s := slowCluster(t), newStorm(t)
	defer s.stop()
	cl := c.session(attr.Events{})
	s.run(1, creating(cl, c.newDir(cl)))
	c.Eventually("backlog", func() bool { return s.calls.Load() > 500 })
	for i := range 3 {
		began := time.Now()
		metatest.Must[attr.OpenResult](t)(cl.Create(fair.With(c.Ctx(), quietKey), rfs.RootInode, "",
			attr.CreateSpec{Open: attr.OpenWrite}))
		if entries := time.Since(began) / entryTime; i > 0 && entries > 5 {
			t.Errorf("call %d waited for %d entries of the log", i, entries)
		}
	}
}

// A full waiting room sheds the requests of those who fill it. They succeed later.
func TestShedRequestsComeBack(t *testing.T) { synctest.Test(t, testShedRequestsComeBack) }

func testShedRequestsComeBack(t *testing.T) {
	c := slowCluster(t)
	c.sync = true
	cl, g := c.session(attr.Events{}), &c.Replicas[0].R.gates
	if g.room.take(stormKey, roomBytes, false); !g.room.take(quietKey, 1, false) {
		t.Error("no room for a quiet user")
	}
	var wg sync.WaitGroup
	ctx := fair.With(c.Ctx(), stormKey)
	g.commands.TryEnter(stormKey, 1<<20)
	for range 20 {
		wg.Go(func() {
			if err := creating(cl, rfs.RootInode)(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	if time.Sleep(5 * time.Millisecond); g.commands.Waiting() > 0 {
		t.Errorf("%d requests wait", g.commands.Waiting())
	}
	g.commands.Leave(stormKey, 1<<20)
	wg.Wait()
}

func TestTheWindowFollowsDiskAndUsers(t *testing.T) {
	var w window
	now := time.Now()
	want := func(changes int64, syncs ...time.Duration) {
		t.Helper()
		var got int64
		for i := range 200 {
			got = w.after(syncs[i%len(syncs)], now)
		}
		if got < changes*8/10 || got > changes*12/10 {
			t.Errorf("a window of %d after syncs of %v, want %d", got, syncs, changes)
		}
	}
	w.saw(1)
	want(loneFactor*minWindow, 0)
	w.saw(2)
	want(minWindow, 0, time.Second)
	want(10*minWindow, 10*time.Millisecond)
	now = now.Add(2 * companyTime)
	want(loneFactor*minWindow, 0)
}

// BenchmarkStorm measures a quiet user's calls alone, and beside a job with 2 048 threads on 32 clients.
func BenchmarkStorm(b *testing.B) {
	stating := func(cl *session.Client, dir rfs.InodeID) func(context.Context) error {
		return func(ctx context.Context) error { _, err := cl.Getattr(ctx, dir); return err }
	}
	for _, kind := range []string{"stat", "create", "delegated"} {
		b.Run(kind, func(b *testing.B) {
			c, s := began(b, 3, func(o *Options) { o.FS, o.Dir = vfs.Default, b.TempDir() }), newStorm(b)
			defer s.stop()
			c.sync = true
			quiet, calling, threads := c.session(attr.Events{}), creating, 64
			if kind == "stat" {
				calling = stating
			} else if kind == "delegated" {
				c.sync, threads = false, 1
			}
			call, ctx := calling(quiet, c.newDir(quiet)), fair.With(b.Context(), quietKey)
			measure := func(name string, d time.Duration) {
				var took []float64
				for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
					began := time.Now()
					metatest.OK(b, call(ctx))
					took = append(took, time.Since(began).Seconds()*1000)
				}
				slices.Sort(took)
				b.ReportMetric(took[len(took)/2], name+"-p50-ms")
				b.ReportMetric(took[len(took)*99/100], name+"-p99-ms")
			}
			var calls []func(context.Context) error
			for range 32 {
				calls = append(calls, calling(c.session(attr.Events{}), c.newDir(quiet)))
			}
			measure("idle", time.Second)
			for _, call := range calls {
				s.run(threads, call)
			}
			time.Sleep(time.Second)
			st, began := c.Replicas[c.Leader()].R.st, time.Now()
			inodes := st.Summary().Counters.Inodes
			n := s.during(func() { measure("storm", 3*time.Second) })
			if kind == "delegated" { // the backlogs do not count
				n = int64(st.Summary().Counters.Inodes - inodes)
			}
			b.ReportMetric(float64(n)/time.Since(began).Seconds(), "calls/s")
		})
	}
}

// A file's writer dies while a query for its extents waits at the gate.
func TestQueuedExtentsAwaitTheFence(t *testing.T) { synctest.Test(t, testQueuedExtentsAwaitTheFence) }

func testQueuedExtentsAwaitTheFence(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	dead, cl, r, ctx := c.session(attr.Events{}), c.session(attr.Events{}), c.Replicas[0].R, c.Ctx()
	c.storages(cl)
	f := metatest.Must[attr.OpenResult](t)(dead.Create(ctx, rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	const all = 1 << 20
	metatest.OK(t, r.gates.queries.Enter(ctx, stormKey, all))
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		if _, _, _, err := cl.Extents(ctx, f.Attr.Inode, 0); err != nil {
			t.Error(err)
		}
	}()
	c.Eventually("a waiting query", func() bool { return r.gates.queries.Waiting() > 0 })
	end := &metapb.EndSession{Sessions: []uint32{uint32(dead.Session())}, Expired: true}
	r.executeOwn(ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	r.gates.queries.Leave(stormKey, all)
	time.Sleep(100 * time.Millisecond)
	if pause.IsOver(answered) {
		t.Error("the extents came while the targets still took the dead session's writes")
	}
	c.fence(cl, metatest.Must[*placement.Map](t)(cl.Map(ctx, 1)))
	<-answered
}
