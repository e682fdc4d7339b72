// Package server serves the targets of a node: it answers data requests, and keeps
// the targets in the cluster.
//
// A write takes these steps:
//
//	Server.ServeRPC        finds the target, and refuses the request if the target is fenced
//	Server.prepare         does the following:
//	  Server.admit         check the slot's epoch and the client's session
//	  target.admitTag      check the tag against the stored versions, the stripe's floor and its turn
//	  Server.receive       pull the payload into arena memory, and check its CRCs
//	  Server.store         check epoch and tag again under the locks, and put the version into the store
//
// The other files:
//
//	access.go            refuses what the peer's key does not allow
//	owners.go            refuses requests that name the session of another client
//	commit.go, read.go, query.go   the other requests
//	queue.go             bounds the requests that are at a disk
//	ranges.go            a READ of many short ranges
//	leader.go            the requests to a slot's leader
//	agent.go             registration, heartbeats, fencing
//	fail.go, space.go    a target whose disk fails or is full of other files leaves the cluster
//	release.go           frees overwritten versions
//	background.go, throttle.go   background work waits for the target's clients
//	probe.go             measures the network and the disk for rfs-bench
//	trace.go             says where the time of a slow request went
//	pages.go             knows the pages in clients' page caches, for which writers wait
//
// The packages under internal own the work that involves other members. They see the server only as a chore.Host:
//
//	leader               settles versions that are not known complete, folds overlays, gathers stripes, repacks
//	heal                 copies or rebuilds shards, and syncs a target with the other members of its slots
//	scrub                reads and checks all that is stored, and compares the members of a slot
//
// # When lost shards are rebuilt
//
// The leader of a stripe rebuilds a shard from k others, or copies it if another target has it:
//
//   - At once, when a read or the scrub finds a block that has a wrong checksum or cannot be read.
//   - When a target comes back that was down, or lost data in a crash: its heal.Resync compares
//     its slots with the other members, and the leader repairs the stripes that differ.
//   - When a slot gets a new target, because it has too few live members to be written,
//     because the operator drains the old target, or because the old target stays down.
//
// # Locks
//
// They are taken in this order. No call to a peer is made under any of them.
//
//	Server.gate      shared: from the check of a slot's epoch until the change is stored;
//	                 exclusive: while a newer map replaces the old one, or sessions end. So after a
//	                 member has answered under an epoch, it stores no change of an older epoch; and
//	                 after it has refused a session, none of that session.
//	target.stripes   one of 1024 by stripe: promises (floors) and changes of a stripe exclude each other
//	target.mu        the floors and turns themselves
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/hlc"
	"rfs/internal/observe/metrics"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/leader"
	"rfs/server/internal/scrub"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// Meta has the calls of the metadata service that a server uses. *session.Client implements it.
type Meta interface {
	RegisterNode(ctx context.Context, n placement.Node) error
	RegisterTarget(ctx context.Context, t placement.Target, clean bool) error
	Heartbeat(ctx context.Context, node rfs.NodeID, targets []attr.TargetReport, cursor uint32) (attr.HeartbeatReply, error)
	// Map returns the cluster map, of epoch min or later.
	Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error)
	// SlotsSynced reports that the target is in sync in the slots, except those that changed
	// after the given epochs. It returns the epoch of the map that shows it.
	SlotsSynced(ctx context.Context, t rfs.TargetID, slots []placement.SlotEpoch) (rfs.Epoch, error)
	ReportTarget(ctx context.Context, t rfs.TargetID, detail string) error
}

// Arena provides memory for payload.
type Arena interface {
	Get(ctx context.Context, n int) (transport.Buf, error)
}

// TargetOptions describe one target of the node.
type TargetOptions struct {
	Name   string // for people; unique on the node
	Store  *chunkstore.Store
	Weight float64
}

// Options configure a Server. Node, Targets, Meta, Transport and Arena have no default.
type Options struct {
	Node    placement.Node
	Targets []TargetOptions
	Meta    Meta
	// Transport reaches the other nodes.
	Transport transport.Transport
	// Peers are the connections to the other nodes. Servers of one process share them, because each connection gets
	// a share of the credits that the peer grants. Their owner closes them. Default: the server has its own.
	Peers *transport.Lines
	// Arena has the memory for the payload of requests, Background that for repairs and
	// folds, so that neither starves the other. Default of Background: Arena.
	Arena      Arena
	Background Arena
	Log        *slog.Logger // default: slog.Default()
	// Clock gives the time for the first floors. Default: time.Now.
	Clock func() time.Time

	Fold stripe.FoldPolicy
	// ResolveAfter is the age at which the janitor has the stripe's leader settle a
	// version that is still prepared: its writer may be dead. Default 5 s.
	ResolveAfter time.Duration
	// Tick is the interval of the janitor. Default 1 s.
	Tick time.Duration
	// SyncStripes is how many stripes of a slot are synced at a time. Default 4.
	SyncStripes int
	// MaxErrors is the number of disk errors in a row that takes a target out of service. Bad sectors do not count. Default 5.
	MaxErrors int
	// ScrubEvery is the time in which a target reads and checks all that it stores. Default: it does so only when an admin asks.
	ScrubEvery time.Duration
	// Heavy has a token for each repair and fold under way, which take much memory. Servers that
	// share Background must share it. Default: 2 at a time.
	Heavy chan struct{}
	// ProcessorsBusy reports whether goroutines of this process have to wait for processors, so that background work must
	// leave some to clients. Default: never.
	ProcessorsBusy func() bool
}

func (o Options) withDefaults() Options {
	o.Background = cmp.Or(o.Background, o.Arena)
	o.Log = cmp.Or(o.Log, slog.Default())
	o.Fold = o.Fold.WithDefaults()
	o.ResolveAfter = cmp.Or(o.ResolveAfter, 5*time.Second)
	o.Tick = cmp.Or(o.Tick, time.Second)
	o.SyncStripes = cmp.Or(o.SyncStripes, 4)
	o.MaxErrors = cmp.Or(o.MaxErrors, 5)
	if o.Heavy == nil {
		o.Heavy = make(chan struct{}, 2)
	}
	if o.ProcessorsBusy == nil {
		o.ProcessorsBusy = func() bool { return false }
	}
	return o
}

func (o *Options) validate() error {
	var errs []error
	if o.Node.ID.IsZero() {
		errs = append(errs, errors.New("no node id"))
	}
	if len(o.Targets) == 0 {
		errs = append(errs, errors.New("no target: give at least one directory"))
	}
	for _, t := range o.Targets {
		if t.Store == nil {
			errs = append(errs, fmt.Errorf("target %q: no store", t.Name))
		}
	}
	if o.Meta == nil {
		errs = append(errs, errors.New("no metadata service"))
	}
	if o.Transport == nil {
		errs = append(errs, errors.New("no transport"))
	}
	if o.Arena == nil {
		errs = append(errs, errors.New("no arena"))
	}
	if len(errs) > 0 {
		return fmt.Errorf("storage server: %w", errors.Join(errs...))
	}
	return nil
}

// A Server answers the data requests of a node's targets. It is a transport.Handler.
type Server struct {
	opts    Options
	log     *slog.Logger
	clock   *hlc.Clock
	targets map[rfs.TargetID]*target
	peers   *transport.Lines
	host    *chore.Host
	healer  *heal.Healer
	leader  *leader.Leader

	gate          sync.RWMutex // see Locks
	cmap          atomic.Pointer[placement.Map]
	fetch         chan struct{} // has a token while the map is fetched
	agent         agent
	ended         endedSessions
	owners        owners
	cached        cachedPages
	failed        context.Context // ends when the first target fails, with its reason as the cause
	setFailed     context.CancelCauseFunc
	removeMetrics func()

	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup
}

var _ transport.Handler = (*Server)(nil)

// New returns a Server of o's targets. Close closes their stores. The server refuses
// all requests until Start has registered it.
func New(o Options) (*Server, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	o = o.withDefaults()
	s := &Server{
		opts: o, log: o.Log.With("node", o.Node.Name), clock: hlc.New(o.Clock),
		targets: make(map[rfs.TargetID]*target), fetch: make(chan struct{}, 1),
		peers: cmp.Or(o.Peers, &transport.Lines{T: o.Transport}), agent: agent{beat: make(chan struct{}, 1)},
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.failed, s.setFailed = context.WithCancelCause(context.Background())
	s.owners.init(o.Meta)
	s.cmap.Store(&placement.Map{})
	for _, to := range o.Targets {
		t := newTarget(to, s.clock)
		if s.targets[t.id] != nil {
			s.stop()
			return nil, fmt.Errorf("storage server: target %v is given twice, as %q and %q", t.id, s.targets[t.id].name, t.name)
		}
		s.targets[t.id] = t
	}
	s.newChores()
	s.removeMetrics = metrics.AddSource(s.measure)
	return s, nil
}

// newChores makes the types that do the work of the server and of each target. Start runs them.
func (s *Server) newChores() {
	o := &s.opts
	s.host = &chore.Host{Ctx: s.ctx, Go: s.wg.Go, Log: s.log, Tick: o.Tick, Memory: o.Background, Map: s.Map, RefreshMap: s.refreshMap, Send: s.send}
	s.healer = heal.New(s.host, o.Heavy, maps.Keys(s.targets))
	s.leader = leader.New(s.host, func(id rfs.TargetID, inode rfs.InodeID) bool {
		return s.targets[id] != nil && s.targets[id].wasDeleted(inode)
	})
	for _, t := range s.targets {
		t.janitor = leader.NewJanitor(s.leader, s.healer, &t.chores, o.Fold, o.ResolveAfter)
		t.scrub = scrub.New(s.host, &t.chores, scrub.Options{
			Every: o.ScrubEvery, Label: t.label, Healer: s.healer, Resolve: s.leader.Resolve,
			BeginPiece: func(period time.Duration) (func(), error) { return s.beginPiece(s.ctx, t, period) },
			DiskError:  func(err error) { t.statusOf(s, err) },
		})
		t.resync = heal.NewResync(s.host, &t.chores, heal.ResyncOptions{
			Meta: o.Meta, Scrub: t.scrub, MapLock: s.gate.RLocker(), Stripes: o.SyncStripes, Lease: s.lease,
		})
	}
}

// End tells all background work to end, heartbeats included, and does not wait for it. It is for
// callers that cannot Close, because a disk hangs.
func (s *Server) End() {
	s.removeMetrics()
	s.stop()
}

// Close ends all background work and closes the stores, so that they are clean at the next
// open. No request may be under way, or arrive later: the caller ends Serve before.
func (s *Server) Close() error {
	s.End()
	s.wg.Wait()
	if s.opts.Peers == nil {
		s.peers.Close()
	}
	var errs []error
	for _, t := range s.targets {
		if err := t.store.Close(); err != nil {
			errs = append(errs, fmt.Errorf("close target %s: %w", t.name, err))
		}
	}
	return errors.Join(errs...)
}

// Map returns the cluster map that the server uses.
func (s *Server) Map() *placement.Map { return s.cmap.Load() }

// ServeRPC answers one data request.
func (s *Server) ServeRPC(ctx context.Context, r transport.Request) {
	start := time.Now()
	q := requests.Get().(*request)
	defer requests.Put(q)
	q.ctx = ctx
	q.Request, q.s, q.t, q.op, q.c, q.others, q.bytes = r, s, nil, r.Op(), wire.Common{}, nil, 0
	c, err := wire.DecodeCommon(r.Header())
	if err != nil {
		q.fail(wire.StatusBadRequest, err)
		return
	}
	q.c = c
	t := s.targets[c.Target]
	if t == nil {
		q.reply(wire.StatusNotFound, nil)
		return
	}
	q.t = t
	if !q.permitted() {
		return
	}
	if isBackground(q) {
		end, err := s.beginPiece(ctx, t, s.periodOf(&c))
		if err != nil {
			q.fail(wire.StatusUnavailable, err)
			return
		}
		defer end()
		start = time.Now()
	}
	defer metrics.Begin(metrics.Server, t.label).Dec()
	defer func() {
		metrics.Observe(metrics.Server, q.op.String(), t.label, q.status.String(), start, q.bytes)
		t.traffic.observe(q, start)
	}()
	if why := t.outOfService(time.Now()); why != "" {
		q.fail(wire.StatusUnavailable, errors.New(why))
		return
	}
	if !q.ownsSession(ctx) {
		return
	}
	if c.Session != 0 && q.op != wire.OpAwait { // AWAIT waits for clients
		t.traffic.begun.Add(1)
	}
	defer q.leaveQueue()
	defer q.endChange() // after a panic; a gate that stays locked would block the heartbeats
	if int(q.op) >= len(handlers) || handlers[q.op] == nil {
		q.reply(wire.StatusUnknownOp, nil)
		return
	}
	trace.TimerOf(ctx).Enter(partOf(q.op))
	handlers[q.op](s, ctx, q)
}

// handlers has the method that answers each operation.
var handlers = [...]func(*Server, context.Context, *request){
	wire.OpPrepare:    (*Server).prepare,
	wire.OpCommit:     (*Server).commit,
	wire.OpRetag:      (*Server).retag,
	wire.OpAbort:      (*Server).abort,
	wire.OpRead:       (*Server).read,
	wire.OpResolve:    (*Server).resolve,
	wire.OpQuery:      (*Server).query,
	wire.OpOrder:      (*Server).order,
	wire.OpSync:       (*Server).sync,
	wire.OpTrim:       (*Server).trim,
	wire.OpDelete:     (*Server).delete,
	wire.OpPurge:      (*Server).purge,
	wire.OpRelay:      (*Server).relay,
	wire.OpFree:       (*Server).free,
	wire.OpRepack:     (*Server).repack,
	wire.OpGather:     (*Server).gather,
	wire.OpExtents:    (*Server).extents,
	wire.OpList:       (*Server).list,
	wire.OpExtent:     (*Server).extent,
	wire.OpTargetStat: (*Server).targetStat,
	wire.OpDropped:    (*Server).dropped,
	wire.OpAwait:      (*Server).await,
	wire.OpScrub:      (*Server).scrub,
	wire.OpProbe:      (*Server).probe,
}

var requests = sync.Pool{New: func() any { return new(request) }}

// A request is a request under way at a target. It is used again for later ones, so that nothing may keep a pointer to it.
type request struct {
	transport.Request
	ctx    context.Context // for the log, which shows its trace id
	s      *Server
	t      *target
	op     wire.Op
	c      wire.Common
	others wire.Sessions // of a PREPARE with bytes of several clients
	status wire.Status
	bytes  int
	head   [512]byte // room for reply headers

	changing bool                // the request holds s.gate shared: see beginChange
	queue    *semaphore.Weighted // in which it has a place, or nil: see enterQueue
}

func (q *request) reply(st wire.Status, hdr []byte) { q.push(st, hdr, nil, 0) }

func (q *request) push(st wire.Status, hdr []byte, buf transport.Buf, n int) {
	q.leaveQueue()
	q.status = st
	q.bytes += n
	if err := q.Reply(st, hdr, buf, n); err != nil {
		q.s.log.Debug("reply not sent", "op", q.op, "peer", q.Peer().Addr, "err", err)
	}
}

// fail answers with a status that has no header. It logs a warning for errors that do not occur in normal operation.
func (q *request) fail(st wire.Status, err error) {
	level := slog.LevelDebug
	if st == wire.StatusInternal || st == wire.StatusIO || st == wire.StatusBadRequest || st == wire.StatusCorrupt {
		level = slog.LevelWarn
	}
	q.s.log.Log(q.ctx, level, "request refused", "op", q.op, "target", q.c.Target, "key", q.c.Key,
		"peer", q.Peer().Addr, "status", st, "err", err)
	q.reply(st, nil)
}

// failStore answers with the status of an error of the store. For a bad block it starts the repair.
func (q *request) failStore(err error) {
	q.s.healer.RepairSoon(&q.t.chores, q.c, err)
	q.fail(q.t.statusOf(q.s, err), err)
}

// answer answers with hdr, or with the status of an error of the store.
func (q *request) answer(hdr []byte, err error) {
	if err != nil {
		q.failStore(err)
		return
	}
	q.reply(wire.StatusOK, hdr)
}

// answerLed is answer for work that involves other members. The peer tries again after any error.
func (q *request) answerLed(hdr []byte, err error) {
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	q.reply(wire.StatusOK, hdr)
}
