package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
)

// The cluster's shape: small, so that every fault concerns every file.
const (
	targets      = 6 // plus one more that joins after a fault
	replicas     = 3
	slots        = 4
	stripeSize   = 32 << 10 // with each scheme
	cell         = 8 << 10  // or less, so that a stripe has at least two rows
	segment      = 4 << 20
	targetLease  = 2 * time.Second
	sessionLease = 4 * time.Second
	packRest     = 100 * time.Millisecond
	rebuildAfter = 5 * time.Second // shorter than some outages: targets return during their rebuild
)

// Four of five seeds use usualScheme, and so do the stories and the runs with an earlier release or a planted bug. The
// other seeds use otherSchemes in turn.
var (
	usualScheme  = placement.Scheme{K: 2, M: 2}
	otherSchemes = []placement.Scheme{{K: 1, M: 1}, {K: 4, M: 2}, {K: 2, M: 1}, {K: 1, M: 2}, {K: 4, M: 1}}
)

func schemeOf(seed uint64, b bug, born placement.Version) placement.Scheme {
	if seed%5 != 0 || b != "" || born != 0 {
		return usualScheme
	}
	return otherSchemes[seed/5%uint64(len(otherSchemes))]
}

// A cluster has metadata replicas, storage daemons and clients. Each has its own host, disk and connections, as a process has.
type cluster struct {
	t      testing.TB
	seed   uint64
	bug    bug
	scheme placement.Scheme
	log    *slog.Logger
	net    *simnet.Network
	id     rfs.UUID
	arena  *arena.Arena

	remains remains
	cache   *pebble.Cache
	turns   atomic.Int64 // calls of takeTurns so far; odd while a writer has no partner

	crowdBegan  atomic.Pointer[time.Time] // nil: not yet
	followedMap atomic.Pointer[placement.Map]

	born     placement.Version // the initial cluster version; 0 lets the seed choose
	released release           // nil: all processes run today's code
	mixed    bool              // daemons and clients switch release whenever they restart
	upgraded atomic.Bool
	hunting  atomic.Bool // a hunt takes its steps
	jumps    sync.Map    // by how much the clock of a host is set wrong, by its name

	logEntries uint64 // limit of a replica's Raft log; 0: the default
	logBytes   int64

	dirs          []rfs.InodeID // the directories of names.go, made.go, small.go and crowd.go, and the parent of the last three
	empty         []rfs.InodeID // empty siblings of those three directories
	space         rfs.InodeID   // of the spread job, in a run with groups
	metas, stores []*daemon
	admin         *session.Client
	sharing       *sharing     // nil in a run without snapshots
	snapshotting  atomic.Int32 // snapshots being created
	cacheDisks    cacheDisks
	mountMu       sync.Mutex
	mounts        map[*mount]bool
	clients       atomic.Int64   // clients started so far
	unreserved    atomic.Int64   // sum of the end offsets of writes that were abandoned after ENOSPC
	zombies       sync.WaitGroup // goroutines of killed processes that are still running
	metaBack      atomic.Int64   // when all replicas last started after an outage, in ns
	calmAt        time.Time      // no fault begins after it
}

// A daemon is killed and started again on the same disk, each time as a new process.
type daemon struct {
	c        *cluster
	name     string
	disk     *vfs.Disk
	node     placement.Node
	id       rfs.TargetID
	run      *process // nil: it is down
	released bool     // it runs the earlier release
	kept     *keptMap // nil except in a hunt
}

// A process is one run of a daemon.
type process struct {
	host    *simnet.Host
	stop    func()                               // ends it cleanly
	failure func() error                         // why the target or the replica failed, or nil
	inodes  func() iter.Seq2[rfs.InodeID, error] // the inodes for which a storage daemon has shards
	fenced  func() bool                          // whether the daemon's lease has expired; nil in earlier releases
	server  *server.Server                       // of a storage daemon; nil in earlier releases
	store   *chunkstore.Store                    // likewise
}

var key = bytes.Repeat([]byte{7}, 32)

func (c *cluster) hasWrongClocks() bool { return c.seed%2 == 0 }

// clock returns the clock of a host. In every other seed it is up to half a minute wrong.
func (c *cluster) clock(name string) func() time.Time {
	skew := time.Duration(0)
	if c.hasWrongClocks() {
		h := fnv.New64a()
		fmt.Fprint(h, c.seed, name)
		skew = time.Duration(h.Sum64()%uint64(time.Minute)) - 30*time.Second
	}
	jumping := c.jumpingClock(name)
	return func() time.Time { return jumping().Add(skew) }
}

// jumpingClock returns a clock that is right but for the host's entry in jumps.
func (c *cluster) jumpingClock(name string) func() time.Time {
	return func() time.Time {
		entry, _ := c.jumps.Load(name)
		by, _ := entry.(time.Duration)
		return time.Now().Add(by)
	}
}

// version returns the version that the cluster begins with. Half of the seeds begin with the newest.
func (c *cluster) version() placement.Version {
	if c.born != 0 {
		return c.born
	}
	// Clients of version 1 never give up an idle file, and do not report how far they wrote.
	if c.bug == rudeGuest || c.bug == nearWriter {
		return placement.Newest
	}
	return []placement.Version{placement.Newest, placement.Version1, placement.Newest, placement.Version2}[c.seed/2%4]
}

// rand returns the random source for one part of a run, such as a kind of fault or a worker.
func (c *cluster) rand(part int) *rand.Rand {
	if c.mixed { // the second storm uses the same part numbers
		part += 1000
	}
	return rand.New(rand.NewPCG(c.seed, uint64(part)))
}

func (c *cluster) transport(h *simnet.Host) *tcp.Transport {
	t, err := tcp.New(tcp.Config{Key: key, Cluster: c.id, Name: h.Name, Streams: 1, Dial: h.Dial, HostID: h.Name, Log: c.log.With("at", h.Name)})
	c.must(h.Name, err)
	return t
}

func (c *cluster) metaAddrs() (out []transport.Addr) {
	for _, d := range c.metas[:replicas] {
		out = append(out, d.node.Addr)
	}
	return out
}

func newDaemon(c *cluster, kind string, i int) *daemon {
	name := fmt.Sprint(kind, i)
	return &daemon{c: c, name: name, released: c.mixed, disk: vfs.NewDisk(0), id: rfs.NewUUID(),
		node: placement.Node{ID: rfs.NewUUID(), Name: name, Domain: name, Addr: placement.Addr{Network: "tcp", Address: name + ":7440"}}}
}

// newCluster returns a cluster whose pool can be written. If released is set, its daemons run the earlier release of
// the version born.
func newCluster(ctx context.Context, t testing.TB, seed uint64, scheme placement.Scheme, b bug,
	born placement.Version, released bool, log *slog.Logger,
) *cluster {
	c := &cluster{t: t, seed: seed, scheme: scheme, bug: b, log: log, id: rfs.NewUUID(), mounts: map[*mount]bool{}}
	c.cache = pebble.NewCache(256 << 20) // the memtables of all stores count against it
	c.net = simnet.New(seed)
	var err error
	c.arena, err = arena.New(arena.Config{Bytes: 256 << 20, NoHugePages: true})
	c.must("arena", err)
	if c.born = born; released {
		if releases[born] == nil {
			t.Fatalf("this binary lacks the release of version %d: git fetch --unshallow, and build it again", born)
		}
		c.released, c.mixed = releases[born](c), true
		c.logEntries, c.logBytes = 20, 4<<10 // so few that replicas send each other snapshots
	}
	for i := range replicas {
		c.metas = append(c.metas, newDaemon(c, "meta", i))
	}
	for _, d := range c.metas {
		c.startMeta(d)
	}
	c.admin = c.metaClient(c.net.Boot("admin"))
	_, err = c.admin.ClusterInitAt(ctx, c.version())
	c.must("cluster", err)
	var started sync.WaitGroup
	for i := range targets + 1 {
		d := newDaemon(c, "store", i)
		c.stores = append(c.stores, d)
		c.must(d.name, c.format(d))
		if i < targets {
			started.Go(func() { c.startStore(ctx, d) })
		}
	}
	started.Wait()
	unit := stripeSize / uint32(scheme.K)
	spec := attr.PoolSpec{Name: "default", Scheme: scheme, Slots: slots, Unit: unit, Cell: min(cell, unit/2)}
	_, err = c.admin.CreatePool(ctx, spec)
	c.must("pool", err)
	return c
}

// format makes the store of a storage daemon.
func (c *cluster) format(d *daemon) error {
	if d.released {
		return c.released.format(d)
	}
	return chunkstore.Format(chunkstore.Options{Dir: "t", FS: d.disk, ClusterID: c.id, TargetID: d.id, Capacity: chunkstore.MinCapacity, SegmentSize: segment, IndexCache: c.cache, Log: c.log})
}

func (c *cluster) metaClient(h *simnet.Host) *session.Client {
	var tr transport.Transport = c.transport(h)
	if c.bug == hastyAnswer || c.bug == hastySnapshot {
		lent, snapshots := new(sync.Map), &c.snapshotting
		if c.bug == hastyAnswer {
			snapshots = nil
		}
		tr = tap{tr, func(to transport.Conn) transport.Conn { return &hastyConn{to, lent, snapshots} }}
	}
	if c.bug == falseClaim {
		tr = tap{tr, func(to transport.Conn) transport.Conn { return claimingConn{to} }}
	}
	cl, err := session.NewClient(session.Config{Cluster: c.id, Replicas: c.metaAddrs(), Transport: tr, Arena: c.arena, Logger: c.log.With("at", h.Name),
		Names: int(c.seed%2) * 8, // half of the runs have clients that forget names
	})
	c.must(h.Name, err)
	return cl
}

func (c *cluster) startMeta(d *daemon) {
	h := c.net.Boot(d.name)
	if d.released {
		c.released.startMeta(d, h)
		return
	}
	tr := c.transport(h)
	var out transport.Transport = tr
	if c.bug == lostBorder || c.bug == wrongGroup {
		out = tap{tr, func(to transport.Conn) transport.Conn { return peerConn{to, c.bug} }}
	}
	r, err := replica.Open(replica.Options{Dir: "meta", FS: d.disk.Pebble(), Addr: d.node.Addr, Transport: out, Arena: c.arena,
		First: c.metaAddrs(), Join: slices.Index(c.metas, d) >= replicas,
		Logger: c.log.With("at", d.name), TargetLease: targetLease, SessionLease: sessionLease, RebuildAfter: rebuildAfter, PackRest: packRest,
		LogEntries: c.logEntries, LogBytes: c.logBytes, Clock: c.jumpingClock(d.name),
		BusyReads: min(1, int(c.seed%3)), // followers answer in two thirds of the runs
	})
	c.must(d.name, err)
	c.runMeta(d, h, r, func(ctx context.Context, l net.Listener) error { return tr.Serve(ctx, l, r) })
	d.run.failure = r.Err
}

// runMeta serves the replica r, which may be of any release, and records it as d's running process.
func (c *cluster) runMeta(d *daemon, h *simnet.Host, r io.Closer, serve func(context.Context, net.Listener) error) {
	stop := c.serve(h, serve)
	d.run = &process{host: h, stop: func() {
		err := r.Close()
		stop()
		c.ended(h, err)
	}}
}

// serve answers requests to h until stop is called.
func (c *cluster) serve(h *simnet.Host, serve func(context.Context, net.Listener) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- serve(ctx, h.Listen()) }()
	return func() {
		cancel()
		c.ended(h, <-served)
	}
}

// ended fails the test if a process ended with an error and was not killed.
func (c *cluster) ended(h *simnet.Host, err error) {
	if err != nil && h.Alive() {
		c.t.Errorf("%s ends: %v", h.Name, err)
	}
}

// must ends the run if a part of the cluster could not be made.
func (c *cluster) must(what string, err error) {
	if err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}

// startStore starts a storage daemon, and returns when it serves.
func (c *cluster) startStore(ctx context.Context, d *daemon) {
	h := c.net.Boot(d.name)
	if d.released {
		c.released.startStore(ctx, d, h)
		return
	}
	st, err := chunkstore.Open(c.storeOptions(d))
	c.must(d.name, err)
	if err := c.serveStore(ctx, d, h, st)(); err != nil && h.Alive() {
		c.t.Errorf("%s: %v", d.name, err)
	}
}

func (c *cluster) storeOptions(d *daemon) chunkstore.Options {
	return chunkstore.Options{Dir: "t", FS: d.disk, ClusterID: c.id, TargetID: d.id, NoDirect: true, Hold: true,
		IndexCache: c.cache, Log: c.log.With("at", d.name)}
}

// serveStore makes d's running process. The function that it returns registers the target, and waits until it serves.
func (c *cluster) serveStore(ctx context.Context, d *daemon, h *simnet.Host, st *chunkstore.Store) func() error {
	log := c.log.With("at", d.name)
	meta, tr := c.metaClient(h), c.transport(h)
	o := server.Options{Node: d.node, Targets: []server.TargetOptions{{Name: d.name, Store: st}}, Meta: meta,
		// Fold after few overlays, so that writes race with folds.
		Transport: tr, Arena: c.arena, Clock: c.clock(d.name), Log: log, Fold: stripe.FoldPolicy{Overlays: 16}}
	if c.seed%3 == 0 { // the other seeds fold an idle stripe only if that pays
		o.Fold.Idle = 5 * time.Second
	}
	if c.seed%4 == 2 && c.bug == "" { // not in all seeds, because a scrub would hide what a resync has missed
		o.ScrubEvery = 15 * time.Second
	}
	if d.kept != nil {
		o.Meta = d.kept.guard(meta)
	}
	if c.hunting.Load() {
		o.Fold.Idle /= 5 // within an outage
		o.Tick, o.Transport = huntTick, tap{tr, func(to transport.Conn) transport.Conn { return slowHealing{to, c} }}
	}
	if c.bug == noFencing {
		o.Meta = &deafMeta{Meta: meta}
	}
	s, err := server.New(o)
	c.must(h.Name, err)
	var to transport.Handler = s
	if d.kept != nil {
		to = remainsTap{mapServer{s, d.kept, c.arena}, &c.remains}
	}
	if c.bug == noFencing {
		to = unfenced{s}
	}
	if c.bug == earlyClear {
		to = unflushed{s, st}
	}
	if followed != 0 {
		to = follower{to, log}
	}
	serve := c.serve(h, func(ctx context.Context, l net.Listener) error { return tr.Serve(ctx, l, to) })
	ctx, cancel := context.WithCancel(ctx)
	inodes := func() iter.Seq2[rfs.InodeID, error] {
		return st.InodesIn(slices.Values([]rfs.InodeRange{{End: ^rfs.InodeID(0)}}))
	}
	fenced := func() bool { return !s.Conditions()[d.id].Refuses.IsZero() }
	started := make(chan struct{})
	d.run = &process{host: h, failure: s.Err, inodes: inodes, fenced: fenced, server: s, store: st, stop: func() {
		cancel()
		<-started
		serve()
		err := s.Close()
		c.ended(h, errors.Join(err, meta.Close(context.Background())))
	}}
	return func() error {
		defer close(started)
		return s.Start(ctx)
	}
}

// close ends all processes.
func (c *cluster) close() {
	for m := range maps.Clone(c.mounts) { // left behind by workers that failed
		m.host.Kill(false)
		_ = c.unmount(context.Background(), m)
	}
	_ = c.admin.Close(context.Background())
	for _, d := range append(c.stores, c.metas...) {
		if d.run != nil {
			d.run.stop()
		}
	}
	c.zombies.Wait()
	if err := c.arena.Close(); err != nil {
		c.t.Error(err)
	}
	if c.released != nil {
		if err := c.released.close(); err != nil {
			c.t.Error(err)
		}
	}
	c.cache.Unref()
}
