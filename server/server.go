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

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/fair"
	"rfs/internal/base/hlc"
	"rfs/internal/observe/metrics"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/leader"
	"rfs/server/internal/reclaim"
	"rfs/server/internal/scrub"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// Meta is the part of the metadata service's API that a server uses. *session.Client implements it.
type Meta interface {
	RegisterNode(ctx context.Context, n placement.Node) error
	RegisterTarget(ctx context.Context, t placement.Target, clean bool) error
	Heartbeat(ctx context.Context, node rfs.NodeID, targets []attr.TargetReport, cursor uint32) (attr.HeartbeatReply, error)
	// Map returns the cluster map, of epoch min or later.
	Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error)
	// SlotsSynced reports that the target is in sync in the slots. Slots that have changed since the given epochs are
	// ignored. It returns the epoch of the updated map.
	SlotsSynced(ctx context.Context, t rfs.TargetID, slots []placement.SlotEpoch) (rfs.Epoch, error)
	ReportTarget(ctx context.Context, t rfs.TargetID, detail string) error
}

// Arena provides memory for payload.
type Arena interface {
	Get(ctx context.Context, n int) (transport.Buf, error)
}

// TargetOptions describe one target of the node.
type TargetOptions struct {
	Name   string // the name shown to people; unique on the node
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
	// Peers are the connections to the other nodes. Servers in one process share them, because a peer divides its
	// credits among all connections. The caller must close them. Default: the server opens its own.
	Peers *transport.Lines
	// Paths has what is known of the network to them. Servers in one process share it, too. Default: the server has its own.
	Paths *Paths
	// Arena provides memory for the payload of requests, and Background for repairs and folds. They are separate so
	// that neither kind of work starves the other. Background defaults to Arena.
	Arena      Arena
	Background Arena
	Log        *slog.Logger // default: slog.Default()
	// Clock gives the time to which a starting target raises the floor of all stripes. Default: time.Now.
	Clock func() time.Time

	// Fold says when overlays are folded. A limit that is set holds at any cost. At the defaults of Overlays and Idle a
	// stripe is folded only if that pays, because a fold writes all of it.
	Fold stripe.FoldPolicy
	// ResolveAfter is how long a version may stay prepared. After that its writer may be dead, so the janitor asks the
	// stripe's leader to settle it. Default 5 s.
	ResolveAfter time.Duration
	// Tick is the interval of the janitor. Default 1 s.
	Tick time.Duration
	// SyncStripes is how many stripes of a slot are synced at a time. Default 4.
	SyncStripes int
	// MaxErrors is the number of disk errors in a row that takes a target out of service. Bad sectors do not count.
	// Default 5.
	MaxErrors int
	// ScrubEvery is the period in which a target reads and verifies all its data. By default a target scrubs only when
	// an admin asks.
	ScrubEvery time.Duration
	// Heavy is a semaphore that limits concurrent repairs and folds, which take much memory. Servers that share
	// Background must share it, too, and Background should have 32 MiB for each token. Default: 2 at a time.
	Heavy chan struct{}
	// ProcessorsBusy reports whether goroutines of this process are waiting for a CPU, in which case background work
	// slows down in favour of clients. Default: always false.
	ProcessorsBusy func() bool
}

func (o Options) withDefaults() Options {
	o.Background = cmp.Or(o.Background, o.Arena)
	o.Log = cmp.Or(o.Log, slog.Default())
	o.ResolveAfter = cmp.Or(o.ResolveAfter, 5*time.Second)
	o.Tick = cmp.Or(o.Tick, time.Second)
	o.SyncStripes = cmp.Or(o.SyncStripes, 4)
	o.MaxErrors = cmp.Or(o.MaxErrors, 5)
	if o.Clock == nil {
		o.Clock = time.Now
	}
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
	paths   *Paths
	host    *chore.Host
	healer  *heal.Healer
	leader  *leader.Leader

	gate          sync.RWMutex // see "Locks" in the package doc
	cmap          atomic.Pointer[placement.Map]
	fetch         chan struct{} // a semaphore that allows one fetch of the map at a time
	agent         agent
	ended         endedSessions
	owners        owners
	cached        cachedPages
	failed        context.Context // cancelled when the first target fails; the cause is that target's error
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
		peers: cmp.Or(o.Peers, &transport.Lines{T: o.Transport}), paths: cmp.Or(o.Paths, new(Paths)),
		agent: agent{beat: make(chan struct{}, 1)},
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
		limitMemory(&t.memory, o.Arena, len(o.Targets))
		s.targets[t.id] = t
	}
	s.newChores()
	s.removeMetrics = metrics.AddSource(s.measure)
	return s, nil
}

// newChores creates the background workers of the server and of each target. Start runs them.
func (s *Server) newChores() {
	o := &s.opts
	s.host = &chore.Host{Ctx: s.ctx, Go: s.wg.Go, Log: s.log, Tick: o.Tick, Memory: o.Background, Map: s.Map, RefreshMap: s.refreshMap, Send: s.send}
	s.healer = heal.New(s.host, o.Heavy, maps.Keys(s.targets))
	s.leader = leader.New(s.host, func(id rfs.TargetID, inode rfs.InodeID) bool {
		return s.targets[id] != nil && s.targets[id].wasDeleted(inode)
	})
	for _, t := range s.targets {
		t.reclaim = reclaim.New(s.host, &t.chores, s.gate.RLocker())
		t.janitor = leader.NewJanitor(s.leader, s.healer, &t.chores, leader.JanitorOptions{
			Fold: o.Fold, ResolveAfter: o.ResolveAfter, Usage: t.space.usage.Load,
			BeginTask: func() (func(), error) { return s.beginTask(s.ctx, t, taskPeriod) },
		})
		t.scrub = scrub.New(s.host, &t.chores, scrub.Options{
			Every: o.ScrubEvery, Label: t.label, Healer: s.healer, Resolve: s.leader.Resolve,
			BeginTask: func(period time.Duration) (func(), error) { return s.beginTask(s.ctx, t, period) },
			DiskError: func(err error) { t.statusOf(s, err) },
		})
		t.resync = heal.NewResync(s.host, &t.chores, heal.ResyncOptions{
			Meta: o.Meta, Scrub: t.scrub, Reclaim: t.reclaim, Stripes: o.SyncStripes, Lease: s.lease, CopyFloor: t.copyFloor,
		})
	}
}

// End tells all background work to end, heartbeats included, and does not wait for it. It is for
// callers that cannot Close, because a disk hangs.
func (s *Server) End() {
	s.removeMetrics()
	s.stop()
}

// Close stops all background work and closes the stores, so that they are clean at the next open. The caller must stop
// the transport's Serve first, because no request may run during or after Close.
func (s *Server) Close() error {
	s.End()
	s.wg.Wait()
	if s.opts.Peers == nil {
		s.peers.Close()
	}
	var errs []error
	for _, t := range s.targets {
		s.endTenure(t)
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
	q.ctx, q.key = ctx, keyOf(ctx)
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
		end, err := s.beginRequest(ctx, q)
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
	// The metadata leader probes a target that it has set aside.
	if why := t.outOfService(time.Now()); why != "" && (q.op != wire.OpProbe || t.failed.Load() != nil) {
		q.fail(wire.StatusUnavailable, errors.New(why))
		return
	}
	if !q.ownsSession(ctx) {
		return
	}
	if c.Session != 0 && q.op != wire.OpAwait { // AWAIT waits for clients
		t.traffic.begun.Add(1)
	}
	defer q.leaveGates()
	defer q.endChange() // in case of a panic: a gate that stayed locked would block the heartbeats
	if int(q.op) >= len(handlers) || handlers[q.op] == nil {
		q.reply(wire.StatusUnknownOp, nil)
		return
	}
	trace.TimerOf(ctx).Enter(partOf(q.op))
	handlers[q.op](s, ctx, q)
}

// handlers maps each operation to its handler.
var handlers = [...]func(*Server, context.Context, *request){
	wire.OpPrepare:    (*Server).prepare,
	wire.OpPrepares:   (*Server).prepares,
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
	wire.OpChanges:    (*Server).changes,
	wire.OpQuarantine: (*Server).quarantine,
}

var requests = sync.Pool{New: func() any { return new(request) }}

// A request holds the state of one request to a target. Requests are pooled, so nothing may keep a pointer to one
// after its handler returns.
type request struct {
	transport.Request
	ctx    context.Context // carries the trace id for log lines
	s      *Server
	t      *target
	op     wire.Op
	c      wire.Common
	others wire.Sessions // the other sessions whose bytes a gathered PREPARE carries
	status wire.Status
	bytes  int
	head   [512]byte // a buffer for the reply's header

	changing bool       // the request holds s.gate shared: see beginChange
	queue    *fair.Gate // the queue whose tokens the request holds, or nil: see acquireTokens

	key                    fair.Key
	memory, atDisk, tokens int64 // what the request holds of each gate (shares.go)
	work                   int64 // what it adds to the disk's pace
	queued                 bool  // it has waited for the disk's gate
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

// failStore replies with the status for a store error. If the error reports a bad block, it also starts a repair.
func (q *request) failStore(err error) {
	q.s.healer.RepairSoon(&q.t.chores, q.c, err)
	q.fail(q.t.statusOf(q.s, err), err)
}

// answer replies with hdr if err is nil. Otherwise it treats err as a store error.
func (q *request) answer(hdr []byte, err error) {
	if err != nil {
		q.failStore(err)
		return
	}
	q.reply(wire.StatusOK, hdr)
}

// answerLed answers a request that involved other members. It reports any error as UNAVAILABLE, so that the peer
// retries.
func (q *request) answerLed(hdr []byte, err error) {
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	q.reply(wire.StatusOK, hdr)
}
