package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3"

	"rfs"
	"rfs/internal/base/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// Config is what a Group needs. It has no defaults: replica.Options documents the fields of the same names.
type Config struct {
	Dir        string
	FS         vfs.FS
	Addr       transport.Addr
	Transport  transport.Transport
	Arena      metapb.Arena
	Log        *slog.Logger
	Join       bool
	Tick       time.Duration
	LogEntries uint64
	LogBytes   int64
	CacheBytes int64
	OnFsync    func(time.Duration) // may be nil
	// Number is that of the group among those of its cluster. Requests to the other replicas carry it.
	Number uint32
	// Listed has the addresses at which the replica looks for members that have moved (moved.go).
	Listed []transport.Addr

	// AwayBytes is the least size to which the log may grow for a silent member: see retention. With 0 it does not grow.
	AwayBytes  int64
	tableBytes int // replaces the constant in tests
	// Version is the newest cluster version that this replica understands.
	Version placement.Version
	// Machine returns the machine whose state is in the store.
	Machine func(*pebble.DB) Machine
	// The loop calls Lead when this replica has been elected and has applied the first entry of its term, and Resign
	// when that leadership ends. Neither may wait for the group. Resign may run beside Machine.Apply.
	Lead   func(term uint64)
	Resign func()
}

const electionTicks = 10

// identity is a replica's cluster and number. A replica has none until Init, or until the leader of a cluster has
// added it.
type identity struct {
	cluster rfs.UUID
	id      uint64
}

// Group is one replica of a Raft group. Any goroutine may call its methods. Methods that serve a request use the
// store, so they must be called between Enter and Leave.
type Group struct {
	cfg     Config
	log     *slog.Logger
	db      *pebble.DB
	lock    *pebble.Lock
	files   watchedFiles
	witness *witness
	disk    *Disk
	failure *storeFailure
	machine Machine

	self    atomic.Pointer[identity]
	lost    atomic.Pointer[identity] // the replica's identity before it lost its store
	gone    atomic.Bool              // the cluster has removed the replica
	looked  atomic.Bool              // Raft may begin: see lookAround
	joining sync.Mutex               // allows only one call of join at a time
	soft    atomic.Pointer[softState]
	serves  atomic.Bool // between Config.Lead and Config.Resign
	lease   readLease
	counts  counts

	latest   atomic.Pointer[Applied] // Machine.Applied, for callers that must not wait for a batch
	pipe     *pipeline
	waiting  waiting
	progress progress
	rounds   indexRounds

	peers    peers
	incoming snapshotWriter
	outgoing backupReader

	retention retention
	healing   healing
	scrub     scrub

	inbox     chan *delivery
	proposals chan *proposal
	reads     chan *read
	calls     chan func()
	loopState

	// The store stays open until all requests have ended.
	requests        sync.WaitGroup
	closeMu         sync.RWMutex
	closing, closed bool

	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup
	done chan struct{} // closed when the loop has ended
	err  error         // the reason, once done is closed
}

// Open opens the store in cfg.Dir, and loads the log and the state if it has any. Start then starts the replica.
func Open(cfg Config) (*Group, error) {
	g := &Group{
		cfg: cfg, log: cfg.Log, done: make(chan struct{}),
		inbox: make(chan *delivery, 256), proposals: make(chan *proposal, 1024), reads: make(chan *read, 1024), calls: make(chan func(), 64),
		peers: peers{to: map[uint64]*peer{}, hint: map[uint64]transport.Addr{}, moved: map[uint64]move{}, run: random.Uint64() | 1},
		pipe:  newPipeline(), waiting: waiting{byID: map[RequestID][]*proposal{}},
		loopState: loopState{
			changes: map[uint64]chan error{}, alive: map[uint64]bool{}, snapshots: map[uint64]View{},
			unread: readQueue{asked: map[uint64]*confirmation{}}, stalls: map[uint64]stall{},
		},
		healing: healing{called: map[uint64]transport.Addr{}},
	}
	g.soft.Store(&softState{})
	g.latest.Store(&Applied{})
	g.incoming.heard = time.Now() // the spare half may have a part of a snapshot
	g.ctx, g.stop = context.WithCancel(context.Background())
	var err error
	if g.lock, g.witness, err = lockStore(cfg); err != nil {
		g.stop()
		return nil, err
	}
	g.healing.known.Store(g.witness.load().Damaged)
	err = g.load()
	if said := g.witness.load(); errors.Is(err, ErrDamaged) && (said.ID == 0 || said.Alone) {
		err = fmt.Errorf("%w; %s; without other replicas, see `rfsd cluster recover`", err, replaceStore)
	} else if errors.Is(err, ErrDamaged) {
		err = g.standBy(err)
	}
	if err != nil {
		g.stop()
		return nil, errors.Join(err, g.closeStore())
	}
	return g, nil
}

// load checks and opens the store, and starts Raft if the replica belongs to a cluster.
func (g *Group) load() error {
	if folder := g.witness.load().Aside; folder != 0 {
		g.witness.change(func(t *testimony) { t.Unsure = true }) // an earlier release may have run since
		g.healing.known.Store(false)
		if err := g.setAside(folder); err != nil {
			return err
		}
	}
	if err := inspect(g.cfg, g.lock, g.witness); err != nil {
		return err
	}
	if err := g.openStore(); err != nil {
		return err
	}
	g.machine = g.cfg.Machine(g.db)
	switch self, half, err := readIdentity(g.db, g.cfg.Dir); {
	case err != nil:
		return err
	case self != nil:
		return g.startRaft(*self, half)
	case g.witness.load().Empty:
		return g.createAgain(g.witness.load())
	}
	g.witness.change(func(t *testimony) { *t = testimony{} })
	return nil // the replica waits for Init or a leader
}

// standBy prepares a replica whose store is unusable. It gets an empty one in memory, and no identity.
func (g *Group) standBy(damage error) (err error) {
	g.healing.unusable = true
	g.noteDamage(damage)
	last := lastInWAL(g.cfg.FS, g.cfg.Dir)
	g.witness.change(func(t *testimony) { t.Unsure, t.Owed = true, later(t.Owed, last) })
	if g.db != nil {
		_ = g.db.Close() // nothing was written
	}
	g.watchStore()
	if g.db, err = openPebble("", storeOptions(vfs.NewMem()), g.log, g.failure); err != nil {
		return err
	}
	g.machine = g.cfg.Machine(g.db)
	err = writeDurably(g.db, func(b *pebble.Batch) error { return g.machine.InitEmpty(b, firstHalf, rfs.UUID{}) })
	return cmp.Or(err, g.machine.Open(firstHalf))
}

// Start starts the loop and the pipeline.
func (g *Group) Start() {
	g.wg.Go(g.loop)
	g.wg.Go(g.applier)
	g.wg.Go(g.writer)
	g.wg.Go(g.watchDisk)
	g.wg.Go(g.tendStore)
	g.wg.Go(g.heal)
	g.wg.Go(g.scrubStore)
	g.wg.Go(g.findMoved)
}

// startRaft starts Raft from the log and the state in the store. half says which half of the key space holds the
// state.
func (g *Group) startRaft(self identity, half byte) error {
	rlog, err := openLog(g.db, g.cfg.Dir)
	if err != nil {
		return err
	}
	owing := func(damage error) error { // the log knows more than a witness that a power cut has set back
		g.witness.change(func(t *testimony) { t.Owed = later(t.Owed, rlog.promises().Last) })
		return damage
	}
	if err := g.machine.Open(half); errors.Is(err, attr.ErrTooOld) {
		return fmt.Errorf("metadata state in %s: %w", g.cfg.Dir, err)
	} else if isDamage(err) {
		return owing(damagedStore(g.cfg.Dir, err))
	} else if err != nil {
		return fmt.Errorf("metadata state in %s: %w; %s", g.cfg.Dir, err, replaceStore)
	}
	g.applied = *g.noteApplied()
	rlog.conf, rlog.snapshot = g.machine.ConfState, g.takeSnapshot
	if first, last := rlog.span(); g.applied.Index+1 < first || g.applied.Index > last {
		return owing(rlog.damaged("it has entries %d to %d, the state is at %d", first, last, g.applied.Index))
	}
	if commit := rlog.hard.GetCommit(); g.applied.Index > commit { // Raft would panic
		return owing(rlog.damaged("committed up to %d, but the state is at %d", commit, g.applied.Index))
	}
	g.rlog = rlog
	err = g.witness.save(func(t *testimony) {
		if t.ID != 0 && t.identity() != self {
			*t = testimony{}
		}
		t.Cluster, t.ID, t.Empty = self.cluster, self.id, false
		g.testify(t)
	})
	if err != nil {
		return openError(g.cfg.Dir, err)
	}
	g.self.Store(&self)
	if g.applied.Index > 0 && g.applied.member(self.id) == nil {
		g.removed()
	}
	g.updatePeers()
	if g.witness.load().Unsure {
		return nil // until resume
	}
	return g.runRaft()
}

func (g *Group) runRaft() (err error) {
	g.began = time.Now()
	g.raft, err = raft.NewRawNode(&raft.Config{
		ID: g.ID(), Storage: g.rlog, Applied: g.applied.Index, ElectionTick: electionTicks, HeartbeatTick: 1,
		PreVote: true, CheckQuorum: true, ReadOnlyOption: raft.ReadOnlySafe, DisableProposalForwarding: true, StepDownOnRemoval: true,
		MaxSizePerMsg: 512 << 10, MaxInflightMsgs: 256, MaxInflightBytes: peerWindow, MaxUncommittedEntriesSize: 64 << 20,
		AsyncStorageWrites: true, MaxCommittedSizePerReady: 2 * lagBytes, Logger: filteredLog{g.log},
	})
	return err
}

// ID returns the replica's id, 0 while it belongs to no cluster.
func (g *Group) ID() uint64 {
	if s := g.self.Load(); s != nil {
		return s.id
	}
	return 0
}

// Disk returns the disk that holds the store.
func (g *Group) Disk() *Disk { return g.disk }

// Context returns a context that ends when the replica begins to stop.
func (g *Group) Context() context.Context { return g.ctx }

// Go runs f in a goroutine that may use the store. f must return when Context ends: Close waits for it.
func (g *Group) Go(f func()) { g.wg.Go(f) }

// Enter keeps the store open until Leave. It reports false if the store is closed; the caller then does not call
// Leave.
func (g *Group) Enter() bool {
	g.closeMu.RLock()
	defer g.closeMu.RUnlock()
	if !g.closing {
		g.requests.Add(1)
	}
	return !g.closing
}

// Leave releases the store after a successful Enter.
func (g *Group) Leave() { g.requests.Done() }

// Done is closed when the replica has stopped, by Close or because its disk failed: see Err.
func (g *Group) Done() <-chan struct{} { return g.done }

// Err returns why the replica stopped by itself, or nil. After ErrDamaged it heals if it is closed and opened again.
func (g *Group) Err() error {
	select {
	case <-g.done:
		return g.err
	default:
		return nil
	}
}

// Close transfers the leadership if this replica leads. It then stops the replica and closes its store.
func (g *Group) Close() error {
	g.handOver(func(uint64) bool { return true })
	g.stop()
	if err := g.failure.load(); err != nil {
		return errors.Join(err, g.abandon())
	}
	return g.close()
}

func (g *Group) close() error {
	g.closeMu.Lock()
	g.closing = true
	g.closeMu.Unlock()
	g.requests.Wait() // not under a lock, which would stop a test's clock while a request asks another replica
	g.wg.Wait()       // afterwards, since requests start goroutines
	g.closeMu.Lock()
	defer g.closeMu.Unlock()
	if g.closed {
		return g.err
	}
	g.closed = true
	g.outgoing.end(0)
	return errors.Join(g.err, g.closeStore())
}

// closeStore waits for the background goroutines, which may still hold iterators, and closes the store.
func (g *Group) closeStore() (err error) {
	g.wg.Wait()
	if g.db != nil {
		err = g.db.Close()
	}
	if g.healing.folder != 0 {
		err = errors.Join(err, g.setAside(g.healing.folder))
	} else if g.self.Load() != nil {
		_ = g.witness.save(g.describe) // a witness may be behind, and damage is found again
	}
	return errors.Join(err, g.witness.file.Close(), g.lock.Close())
}

// HandOver transfers the leadership to the member at an address, unless that has fallen behind.
func (g *Group) HandOver(to transport.Addr) {
	const lag = 1000 // entries
	g.handOver(func(id uint64) bool {
		m, st := g.applied.member(id), g.raft.Status()
		return m != nil && attr.SameAddr(m.Addr, to) && st.Progress[id].Match+lag >= st.HardState.GetCommit()
	})
}

// IsRemoved reports whether the group has removed this replica.
func (g *Group) IsRemoved() bool { return g.gone.Load() }

// handOver transfers the leadership to the most advanced follower for which may returns true. It waits until that has
// happened, but at most for an election timeout.
func (g *Group) handOver(may func(id uint64) bool) {
	ctx, cancel := context.WithTimeout(g.ctx, electionTicks*g.cfg.Tick)
	defer cancel()
	var resigned chan struct{}
	if !g.call(ctx, func() {
		if !g.serves.Load() {
			return
		}
		best, match := uint64(0), uint64(0)
		for id, p := range g.raft.Status().Progress {
			if id != g.ID() && !p.IsLearner && p.RecentActive && p.Match > match && may(id) {
				best, match = id, p.Match
			}
		}
		if best != 0 {
			resigned, g.lease.over = g.resigned, true
			g.lease.end()
			g.raft.TransferLeader(best)
		}
	}) || resigned == nil {
		return
	}
	select {
	case <-resigned:
	case <-ctx.Done():
	}
}

// Propose submits a command, waits until it is applied, and returns its answer. A command may span several entries,
// which are then consecutive in the log.
func (g *Group) Propose(ctx context.Context, id RequestID, entries ...[]byte) *metapb.Response {
	p := &proposal{id: id, data: entries, done: make(chan *metapb.Response, 1)}
	return cmp.Or(request(ctx, g, g.proposals, p, p.done))
}

// request hands x to the loop and waits for the answer. It returns a refusal if ctx or the replica ends before.
func request[T, A any](ctx context.Context, g *Group, queue chan<- T, x T, answer <-chan A) (a A, no *metapb.Response) {
	select {
	case queue <- x:
	case <-ctx.Done():
		return a, metapb.Refused(wire.StatusCancelled)
	case <-g.done:
		return a, g.NotLeader()
	}
	select {
	case a = <-answer:
		return a, nil
	case <-ctx.Done():
		return a, metapb.Refused(wire.StatusCancelled)
	case <-g.done:
		return a, g.NotLeader()
	}
}

// call runs f in the loop and waits for it. It returns false if the replica stops first, or if ctx ends before f is
// queued.
func (g *Group) call(ctx context.Context, f func()) bool {
	ran := make(chan struct{})
	select {
	case g.calls <- func() { f(); close(ran) }:
	case <-ctx.Done():
		return false
	case <-g.done:
		return false
	}
	select {
	case <-ran:
		return true
	case <-g.done:
		return false
	}
}

// post queues f to run in the loop, without waiting for it to run. If the replica stops first, f is dropped.
func (g *Group) post(f func()) {
	select {
	case g.calls <- f:
	case <-g.ctx.Done():
	}
}
