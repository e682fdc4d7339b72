package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/random"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/raftmeta/internal/group"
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
	// RebuildAfter is how long a target may be down before other targets rebuild its data. It is a minute at most in
	// slots that would lose data with one more target. Default 10 min.
	RebuildAfter time.Duration
	// PackRest is how long a pack of small files must stay under half full before it is rewritten. Default 1 min.
	PackRest time.Duration
	// NoBalance turns balancing off: slots move only away from lost and draining targets.
	NoBalance bool
	// Tick is the unit of Raft's time. A leader sends a heartbeat each tick, and followers that hear none for 10 to 20
	// ticks elect another. Default 100 ms.
	Tick time.Duration
	// LogEntries is how many applied entries the log keeps for replicas that were away. A replica that was away for
	// longer gets a snapshot. Default 50 000. If neither it nor LogBytes is set, the log grows while a replica is away:
	// to 2 GiB or the size of the state, as far as half of the free space goes.
	LogEntries uint64
	// LogBytes is the size at which half of the log is dropped, if LogEntries does not do so earlier. Default 256 MiB.
	LogBytes int64
	// CacheBytes is the size of the store's block cache. Default, and at least, 64 MiB.
	CacheBytes int64
	// CleanRate limits how many removed files per second a target deletes. By default there is no limit, because a
	// target reserves half of its time for clients anyway. For targets of release 0.1 the default is 1000.
	CleanRate int
	// BusyReads is how many look-ups and listings a second the leader answers before it sends its clients to the
	// followers, where each takes one more round trip. Default: 2 500 for each processor, if there are 64 sessions or
	// more.
	BusyReads int
	// MaxGrants bounds the open files of all clients together, and also their delegations. Default 8 388 608.
	MaxGrants int
	// First has the addresses of the cluster's first Raft group, which the replicas of further groups follow. Default:
	// Addr.
	//
	// The replicas of all groups also look there for members that have a new address.
	First []transport.Addr
	// Domain is the failure domain of the host. The replicas of a new group are placed in different ones.
	Domain string
	// Clock is the clock of the host, which has one vote on the time. Default: time.Now.
	Clock func() time.Time
	// OnFsync, if set, is told how long each sync of the log took.
	OnFsync func(time.Duration)

	number    uint32 // of the group; 0: the first
	awayBytes int64  // see group.Config

	newest placement.Version // the newest cluster version that the replica understands. Tests set older ones
	// applying, if set, is called before a batch is applied, and the function that it returns is called afterwards.
	// Benchmarks use it for measurements.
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
		if *d.v = cmp.Or(*d.v, d.def); *d.v < d.min {
			errs = append(errs, fmt.Errorf("%s of %v: want at least %v", d.name, *d.v, d.min))
		}
	}
	if o.LogEntries == 0 && o.LogBytes == 0 {
		o.awayBytes = 2 << 30
	}
	o.LogEntries, o.LogBytes = cmp.Or(o.LogEntries, 50_000), cmp.Or(o.LogBytes, 256<<20)
	o.FS, o.newest = cmp.Or(o.FS, vfs.Default), cmp.Or(o.newest, placement.Newest)
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if len(o.First) == 0 {
		o.First = []transport.Addr{o.Addr}
	}
	o.MaxGrants = cmp.Or(o.MaxGrants, defaultMaxGrants)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if len(errs) > 0 {
		return fmt.Errorf("metadata replica: %w", errors.Join(errs...))
	}
	return nil
}

// Replica is one server of the metadata service: a transport.Handler for OpMeta, OpEvents, OpRaft, OpSnapshot and
// OpAdmin.
type Replica struct {
	opts    Options
	log     *slog.Logger
	group   *group.Group
	st      *state.Machine
	applies applyCounts
	reads   readRate
	slowOps trace.Ops
	gates   gates
	guests  *guests // nil in a replica of a further group

	lead      atomic.Pointer[lead] // nil while the replica does not lead
	evictions evictions
	handover  handover
	nonce     uint64 // of the leader's own commands
	seqs      metapb.Sequence
	adminOnce chan struct{} // capacity 1: one change of the members or of the cluster's version at a time
}

// Open opens the replica in opts.Dir and starts it. It answers requests at once, also while it belongs to no cluster
// yet.
//
// The replica is one of the cluster's first Raft group. It also runs this host's replicas of further groups.
func Open(opts Options) (*Replica, error) {
	if err := opts.setDefaults(); err != nil {
		return nil, err
	}
	r, err := open(opts)
	if err == nil {
		r.guests = openGuests(opts)
	}
	return r, err
}

func open(opts Options) (_ *Replica, err error) {
	r := &Replica{opts: opts, log: opts.Logger, nonce: random.Uint64() | 1, adminOnce: make(chan struct{}, 1)}
	r.seqs.Init()
	r.gates.init(opts.OnFsync)
	r.group, err = group.Open(group.Config{
		Dir: opts.Dir, FS: opts.FS, Addr: opts.Addr, Transport: opts.Transport, Arena: opts.Arena, Log: opts.Logger, Join: opts.Join,
		Tick: opts.Tick, LogEntries: opts.LogEntries, LogBytes: opts.LogBytes, CacheBytes: opts.CacheBytes, Version: opts.newest,
		AwayBytes: opts.awayBytes, Number: opts.number, Listed: opts.First,
		OnFsync: func(took time.Duration) {
			r.gates.synced(took)
			r.handover.flushes.add(took)
		},
		Machine: func(db *pebble.DB) group.Machine {
			r.st = state.New(db)
			return &machine{st: r.st, newest: opts.newest, counts: &r.applies, applying: opts.applying, changed: r.changed}
		},
		Lead:   func(term uint64) { r.lead.Store(r.newLead(term)) },
		Resign: func() { r.lead.Swap(nil).end() },
	})
	if err != nil {
		return nil, err
	}
	r.group.Start()
	return r, nil
}

// changed is called after each batch has been applied.
func (r *Replica) changed(e state.Effects) {
	if dir := r.st.WantsPlaces(); dir != 0 {
		r.group.Go(func() { _ = r.st.FindPlaces(r.group.Context(), dir) }) // on failure, names are found by searching
	}
	if l := r.lead.Load(); l != nil {
		l.changed(&e)
	}
}

// ID returns the replica's id, 0 while it belongs to no cluster.
func (r *Replica) ID() uint64 { return r.group.ID() }

// Done is closed when the replica has stopped, by Close or because its disk failed: see Err.
func (r *Replica) Done() <-chan struct{} { return r.group.Done() }

// ErrDamaged matches the Err of a replica that damage in its store has stopped. Close the replica and open it again:
// it then gets a new copy from the others. The replicas of further groups need no such help.
var ErrDamaged = group.ErrDamaged

// Err returns why the replica stopped by itself, or nil.
func (r *Replica) Err() error { return r.group.Err() }

// Close hands leadership over, if the replica has it, stops it and closes its store.
func (r *Replica) Close() error { return errors.Join(r.guests.close(), r.group.Close()) }

// execute proposes a command, waits until it is applied, and returns its answer.
func (r *Replica) execute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	if cmd.GetArrived() == 0 && r.st.SharesQuotas() {
		cmd.Arrived = r.st.Summary().Index
	}
	cmd.Passed = r.lead.Load().passed(cmd)
	var entries [][]byte
	for _, step := range r.stepsOf(cmd) {
		if r.st.Version() >= withServedTimes {
			step.Served = r.now(ctx).Stamp(cmd.GetTime())
		}
		data, err := proto.Marshal(step)
		if err != nil {
			return metapb.Refuse(wire.StatusInvalid, "%v", err)
		}
		data, rep := r.entryOf(step, data)
		if rep != nil {
			return rep
		}
		entries = append(entries, data)
	}
	defer trace.TimerOf(ctx).Enter(trace.Raft).Leave()
	return r.group.Propose(ctx, requestID(cmd), entries...)
}

// batchStep is how many changes of a Batch go into one log entry. Applying them takes a millisecond or two.
const batchStep = 32

// stepsOf splits a large Batch into consecutive log entries, so that other requests can be served between them. The
// steps remain one request with one answer: see state.Machine.Apply.
func (r *Replica) stepsOf(cmd *metapb.Command) (steps []*metapb.Command) {
	all := cmd.GetBatch().GetCommands()
	if b := cmd.GetBatch(); b != nil {
		b.At, b.Of = 0, 0 // only the leader may split a Batch
	}
	if len(all) <= batchStep || !r.st.Map().Has(withBatchSteps) {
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

// executeOwn is execute for commands that the leader itself issues.
func (r *Replica) executeOwn(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	seq := r.seqs.Begin()
	defer r.seqs.End(seq)
	cmd.Nonce, cmd.Seq, cmd.Ack, cmd.Time = r.nonce, seq, r.seqs.Ack(), r.now(ctx).Latest
	return r.execute(ctx, cmd)
}
