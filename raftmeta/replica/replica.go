package replica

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
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// Options are what a Replica needs.
type Options struct {
	// Dir holds the replica's log and state. It is made if it is missing.
	Dir string
	// FS is where Dir is. Default: the operating system's.
	FS vfs.FS
	// Addr is where clients and other replicas reach this one.
	Addr      transport.Addr
	Transport transport.Transport
	Arena     metapb.Arena
	Logger    *slog.Logger // default: none
	// Join says that the replica, if Dir is empty, waits until it is added to an existing cluster, and refuses
	// ClusterInit. Without Join it accepts either.
	Join bool
	// SessionLease is how long a client may be silent before its session ends. Default 30 s.
	SessionLease time.Duration
	// TargetLease is how long a storage daemon may be silent before its targets are declared down. Default 6 s.
	TargetLease time.Duration
	// RebuildAfter is how long a target may be down before other targets rebuild its data. It is a minute at most in slots
	// that would lose data with one more target. Default 10 min.
	RebuildAfter time.Duration
	// PackRest is how long a pack of small files is under half full before it is rewritten. Default 1 min.
	PackRest time.Duration
	// NoBalance keeps slots on their targets, except for those of lost and draining ones.
	NoBalance bool
	// Tick is the unit of Raft's time. A leader sends a heartbeat each tick, and followers that hear none for 10 to 20
	// ticks elect another. Default 100 ms.
	Tick time.Duration
	// LogEntries is how many applied entries the log keeps for replicas that were away. A replica that was away for
	// longer gets a snapshot. Default 50 000.
	LogEntries uint64
	// LogBytes is the size at which half of the log is dropped, if LogEntries does not do so earlier. Default 256 MiB.
	LogBytes int64
	// CleanRate is the most removed files per second of which a target deletes the shards. Default: no limit, as a target
	// leaves its clients half of the time; 1000 for targets of the first release.
	CleanRate int
	// OnFsync, if set, is told how long each sync of the log took.
	OnFsync func(time.Duration)

	newest placement.Version // the newest cluster version that the replica understands. Tests set older ones
	// applying, if set, is called when a batch begins to be applied, and what it returns when the batch ends. Benchmarks measure by it.
	applying func() (end func())
}

func (o *Options) setDefaults() error {
	var errs []error
	if o.Dir == "" {
		errs = append(errs, errors.New("no directory"))
	}
	if o.Addr.Address == "" {
		errs = append(errs, errors.New("no address"))
	}
	if o.Transport == nil || o.Arena == nil {
		errs = append(errs, errors.New("no transport or no arena"))
	}
	for _, d := range []struct {
		name string
		v    *time.Duration
		def  time.Duration
		min  time.Duration
	}{
		{"session lease", &o.SessionLease, 30 * time.Second, 100 * time.Millisecond},
		{"target lease", &o.TargetLease, 6 * time.Second, 100 * time.Millisecond},
		{"rebuild after", &o.RebuildAfter, 10 * time.Minute, time.Millisecond},
		{"pack rest", &o.PackRest, time.Minute, time.Millisecond},
		{"tick", &o.Tick, 100 * time.Millisecond, time.Millisecond},
	} {
		if *d.v == 0 {
			*d.v = d.def
		}
		if *d.v < d.min {
			errs = append(errs, fmt.Errorf("%s of %v: want at least %v", d.name, *d.v, d.min))
		}
	}
	if o.LogEntries == 0 {
		o.LogEntries = 50_000
	}
	if o.LogBytes == 0 {
		o.LogBytes = 256 << 20
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.newest == 0 {
		o.newest = placement.Newest
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if len(errs) > 0 {
		return fmt.Errorf("metadata replica: %w", errors.Join(errs...))
	}
	return nil
}

const electionTicks = 10

// identity is a replica's cluster and number. It is zero until ClusterInit, or until the leader of a cluster has taken
// the replica in.
type identity struct {
	cluster rfs.UUID
	id      uint64
}

// Replica is one server of the metadata service: a transport.Handler for OpMeta, OpEvents, OpRaft, OpSnapshot and
// OpAdmin.
//
// One goroutine, the loop, owns the Raft node and the log, and applies commands. It is the only writer of the store.
// Each turn takes in the messages, proposals and reads that have arrived, and then carries out the results of Raft:
//
//  1. send appends and heartbeats (a leader may do so before its own disk has the entries: Raft thesis, 10.2.1)
//  2. write entries and hard state, and sync them, all in one Pebble batch
//  3. send the messages that promise durability: append and vote responses
//  4. apply committed entries, in one batch with the applied index. It is not synced: after a crash the log is applied again
//  5. answer the proposals, and the reads that the applied index covers
type Replica struct {
	opts      Options
	log       *slog.Logger
	db        *pebble.DB
	st        *state.Machine
	evictions evictions

	self      atomic.Pointer[identity]
	soft      atomic.Pointer[softState]
	gone      atomic.Bool // removed from the cluster
	lead      atomic.Pointer[lead]
	reach     reach // the leader's knowledge of targets that clients do not reach
	lease     leadLease
	versions  heardVersions[uint64] // of the cluster that other replicas understand
	nonce     uint64                // of the leader's own commands
	seqs      metapb.Sequence
	stats     counts
	adminOnce chan struct{}            // capacity 1: one change of membership at a time
	joining   chan struct{}            // capacity 1: one question to the leader at a time (join)
	lost      atomic.Pointer[identity] // the replica's identity before it lost its store
	space     *diskSpace
	failure   *storeFailure

	inbox     chan *delivery
	proposals chan *proposal
	reads     chan *readRequest
	calls     chan func()

	// Owned by the loop.
	raft       *raft.RawNode
	began      time.Time   // when raft was made
	unanswered []*delivery // in this turn, to be answered at its end
	rlog       *raftLog
	applied    state.Summary                   // the state's summary after the last update
	waiting    map[state.RequestID][]*proposal // proposed, not applied
	confs      map[uint64]chan error           // changes of membership under way
	toRead     []*readRequest                  // wait for the next ReadIndex
	confirm    map[uint64]*confirmation
	confirms   uint64
	covered    []*readRequest // confirmed, waiting for their index to be applied
	leading    bool
	alive      map[uint64]bool             // replicas whose answers to heartbeats came in this turn
	unled      int                         // ticks since this replica last led or heard of its leader
	snapshots  map[uint64]*pebble.Snapshot // store snapshots that Raft asked for in this turn

	// Each request shares serving, so that the store stays open until all requests have ended.
	serving sync.RWMutex
	closed  bool

	links    links
	incoming snapshotWriter
	outgoing backupReader
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup
	done     chan struct{} // closed when the loop has ended
	err      error         // the reason, once done is closed
}

// softState is the part of Raft's state that other goroutines read.
type softState struct {
	role   raft.StateType
	leader uint64
	term   uint64
	commit uint64
}

// proposal is a command on its way through the log.
type proposal struct {
	key  state.RequestID
	data [][]byte              // of its log entries: see stepsOf
	done chan *metapb.Response // capacity 1
}

// delivery has the messages of one request from another replica. The answer takes this turn's messages for that replica
// back.
type delivery struct {
	from uint64
	msgs []*raftpb.Message
	back chan [][]byte // capacity 1; nil: the messages came with an answer
}

// confirmation is a ReadIndex under way, for all reads that wait for it.
type confirmation struct {
	asked time.Time
	reads []*readRequest
}

// readRequest waits until the state is as new as when it was asked.
type readRequest struct {
	index uint64
	done  chan wire.Status // capacity 1
}

// Open opens the replica in opts.Dir and starts it. It answers requests at once, also while it belongs to no cluster
// yet.
func Open(opts Options) (*Replica, error) {
	r, err := newReplica(opts)
	if err != nil {
		return nil, err
	}
	r.wg.Go(r.loop)
	r.wg.Go(r.watchSpace)
	return r, nil
}

// newReplica is Open without the loop.
func newReplica(opts Options) (*Replica, error) {
	if err := opts.setDefaults(); err != nil {
		return nil, err
	}
	r := &Replica{
		opts: opts, log: opts.Logger, nonce: random.Uint64() | 1,
		adminOnce: make(chan struct{}, 1), joining: make(chan struct{}, 1),
		inbox: make(chan *delivery, 256), proposals: make(chan *proposal, 1024),
		reads: make(chan *readRequest, 1024), calls: make(chan func(), 64),
		waiting: map[state.RequestID][]*proposal{}, confs: map[uint64]chan error{}, confirm: map[uint64]*confirmation{},
		snapshots: map[uint64]*pebble.Snapshot{}, alive: map[uint64]bool{}, done: make(chan struct{}),
	}
	r.ctx, r.stop = context.WithCancel(context.Background())
	if err := r.openStore(); err != nil {
		r.stop()
		return nil, err
	}
	r.soft.Store(&softState{})
	r.links.init(r)
	r.seqs.Init()
	if err := r.recover(); err != nil {
		r.stop()
		return nil, errors.Join(err, r.closeStore())
	}
	return r, nil
}

// recover reads the replica's identity, and starts Raft if it has one.
func (r *Replica) recover() error {
	self, half, err := readIdentity(r.db, r.opts.Dir)
	if self == nil || err != nil {
		return err // without an identity the replica waits for ClusterInit or a leader
	}
	return r.start(*self, half)
}

// start begins Raft with the log and the state in the store. half is the half that is the state.
func (r *Replica) start(self identity, half byte) error {
	if err := checkFormat(r.db, r.opts.Dir); err != nil {
		return err
	}
	if err := r.dropHalf(state.OtherHalf(half)); err != nil {
		return err
	}
	rlog, err := openLog(r.db, r.opts.Dir)
	if err != nil {
		return err
	}
	if err := r.st.OpenHalf(half); errors.Is(err, attr.ErrTooOld) {
		return fmt.Errorf("metadata state in %s: %w", r.opts.Dir, err)
	} else if err != nil {
		return fmt.Errorf("metadata state in %s: %w; remove this replica from the cluster (rfs meta remove), empty the directory, and add it again (rfs meta add)", r.opts.Dir, err)
	}
	r.applied = r.st.Summary()
	rlog.conf = func() *raftpb.ConfState { return r.applied.Members.ConfState() }
	rlog.snapshot = r.takeSnapshot
	if first, last := rlog.span(); r.applied.Index+1 < first || r.applied.Index > last {
		return rlog.corrupt("it has entries %d to %d, the state is at %d", first, last, r.applied.Index)
	}
	r.rlog, r.began = rlog, time.Now()
	r.raft, err = raft.NewRawNode(&raft.Config{
		ID: self.id, Storage: rlog, Applied: r.applied.Index, ElectionTick: electionTicks, HeartbeatTick: 1,
		PreVote: true, CheckQuorum: true, ReadOnlyOption: raft.ReadOnlySafe, DisableProposalForwarding: true, StepDownOnRemoval: true,
		MaxSizePerMsg: 512 << 10, MaxInflightMsgs: 256, MaxCommittedSizePerReady: 4 << 20, MaxUncommittedEntriesSize: 64 << 20,
		Logger: raftLogger{filteredLog{r.log}},
	})
	if err != nil {
		return err
	}
	r.self.Store(&self)
	if r.applied.Index > 0 && r.applied.Members.Member(self.id) == nil {
		r.removed()
	}
	r.links.update(r.applied.Members.Members)
	return nil
}

// ID returns the replica's id, 0 while it belongs to no cluster.
func (r *Replica) ID() uint64 {
	if s := r.self.Load(); s != nil {
		return s.id
	}
	return 0
}

// Done is closed when the replica has stopped, by Close or because its disk failed: see Err.
func (r *Replica) Done() <-chan struct{} { return r.done }

// Err returns why the replica stopped by itself, or nil.
func (r *Replica) Err() error {
	select {
	case <-r.done:
		return r.err
	default:
		return nil
	}
}

// Close hands leadership over, if the replica has it, stops it and closes its store.
func (r *Replica) Close() error {
	r.handOver(func(uint64) bool { return true })
	r.stop()
	if err := r.failure.load(); err != nil {
		return errors.Join(err, r.abandon())
	}
	return r.close()
}

func (r *Replica) close() error {
	r.wg.Wait()
	r.serving.Lock()
	defer r.serving.Unlock()
	if r.closed {
		return r.err
	}
	r.closed = true
	r.outgoing.end(0)
	return errors.Join(r.err, r.closeStore())
}

// closeStore closes the store when nothing of it is in use any more: see holdTables.
func (r *Replica) closeStore() error {
	r.wg.Wait()
	return r.db.Close()
}

// handOver transfers the leadership to the most advanced follower that may allows. It waits until that has happened, but
// at most for an election's time.
func (r *Replica) handOver(may func(id uint64) bool) {
	ctx, cancel := context.WithTimeout(r.ctx, electionTicks*r.opts.Tick)
	defer cancel()
	var l *lead
	if !r.call(ctx, func() {
		if l = r.lead.Load(); l == nil || r.raft == nil {
			return
		}
		best, match := uint64(0), uint64(0)
		for id, p := range r.raft.Status().Progress {
			if id != r.ID() && !p.IsLearner && p.RecentActive && p.Match > match && may(id) {
				best, match = id, p.Match
			}
		}
		if best == 0 {
			l = nil
			return
		}
		r.lease.over = true
		r.lease.end()
		r.raft.TransferLeader(best)
	}) || l == nil {
		return
	}
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// call runs f in the loop and waits for it. It reports false if ctx or the replica ended before.
func (r *Replica) call(ctx context.Context, f func()) bool {
	ran := make(chan struct{})
	select {
	case r.calls <- func() { f(); close(ran) }:
	case <-ctx.Done():
		return false
	case <-r.done:
		return false
	}
	select {
	case <-ran:
		return true
	case <-r.done:
		return false
	}
}

// post has the loop run f later, or never if the replica ends.
func (r *Replica) post(f func()) {
	select {
	case r.calls <- f:
	case <-r.ctx.Done():
	}
}

// notLeader is the answer of a replica that does not lead. It names the leader, if the replica knows one.
func (r *Replica) notLeader() *metapb.Response {
	rep := &metapb.Response{Status: uint32(wire.StatusNotLeader)}
	switch s := r.soft.Load(); {
	case r.self.Load() == nil:
		rep.Detail = "it belongs to no cluster yet (rfsd cluster init, or rfs meta add)"
	case r.gone.Load():
		rep.Detail = "it was removed from the cluster"
	case r.space.full.Load():
		rep.Detail = r.space.String()
	case s.leader == 0 || s.leader == r.ID():
		rep.Detail = "it knows no leader: is a majority of the replicas running?"
	default:
		rep.Leader = s.leader
		rep.Detail = fmt.Sprintf("replica %d leads", s.leader)
		if a, ok := r.links.addr(s.leader); ok {
			rep.LeaderAddr = attr.AddrToPB(a)
		}
	}
	return rep
}

// execute has a command applied and returns its answer.
func (r *Replica) execute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	p := &proposal{key: state.RequestID{Nonce: cmd.GetNonce(), Seq: cmd.GetSeq()}, done: make(chan *metapb.Response, 1)}
	for _, step := range r.stepsOf(cmd) {
		data, err := proto.Marshal(step)
		if err != nil {
			return metapb.Refuse(wire.StatusInvalid, "%v", err)
		}
		data, rep := r.entryOf(step, data)
		if rep != nil {
			return rep
		}
		p.data = append(p.data, data)
	}
	select {
	case r.proposals <- p:
	case <-ctx.Done():
		return metapb.Refused(wire.StatusCancelled)
	case <-r.done:
		return r.notLeader()
	}
	select {
	case rep := <-p.done:
		return rep
	case <-ctx.Done():
		return metapb.Refused(wire.StatusCancelled)
	case <-r.done:
		return r.notLeader()
	}
}

// batchStep is how many changes of a Batch are one log entry. They take a millisecond or two.
const batchStep = 32

// stepsOf divides a large Batch into commands that follow each other in the log, so that others get their turn between them. They
// are one request, with one answer: see state.Machine.Apply.
func (r *Replica) stepsOf(cmd *metapb.Command) (steps []*metapb.Command) {
	all := cmd.GetBatch().GetCommands()
	if b := cmd.GetBatch(); b != nil {
		b.At, b.Of = 0, 0 // only the leader divides
	}
	if len(all) <= batchStep || !r.st.Map().Has(placement.Version2) {
		return []*metapb.Command{cmd}
	}
	for at := 0; at < len(all); at += batchStep {
		some := &metapb.Batch{Commands: all[at:min(at+batchStep, len(all))], At: uint32(at), Of: uint32(len(all))}
		steps = append(steps, &metapb.Command{
			Nonce: cmd.GetNonce(), Seq: cmd.GetSeq(), Ack: cmd.GetAck(), Session: cmd.GetSession(), Time: cmd.GetTime(), Pick: cmd.GetPick(),
			Op: &metapb.Command_Batch{Batch: some},
		})
	}
	return steps
}

// executeOwn is execute for commands that the leader itself gives.
func (r *Replica) executeOwn(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	seq := r.seqs.Begin()
	defer r.seqs.End(seq)
	cmd.Nonce, cmd.Seq, cmd.Ack, cmd.Time = r.nonce, seq, r.seqs.Ack(), time.Now().UnixNano()
	return r.execute(ctx, cmd)
}

// confirmRead returns StatusOK when the applied state includes everything that was acknowledged to any client before the
// call.
func (r *Replica) confirmRead(ctx context.Context) wire.Status {
	if r.lead.Load() != nil && r.lease.holds() {
		return wire.StatusOK
	}
	q := &readRequest{done: make(chan wire.Status, 1)}
	select {
	case r.reads <- q:
	case <-ctx.Done():
		return wire.StatusCancelled
	case <-r.done:
		return wire.StatusNotLeader
	}
	select {
	case st := <-q.done:
		return st
	case <-ctx.Done():
		return wire.StatusCancelled
	case <-r.done:
		return wire.StatusNotLeader
	}
}
