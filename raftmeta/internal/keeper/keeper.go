package keeper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// Leader is the replica for which a Keeper works. Execute and RecallAndExecute replicate a command and return its
// answer. Any goroutine may call the methods.
type Leader interface {
	Execute(context.Context, *metapb.Command) *metapb.Response
	// RecallAndExecute first recalls the delegations that are in the command's way. The answer is "pending" if their
	// clients are slow.
	RecallAndExecute(context.Context, *metapb.Command) *metapb.Response
	// Recall starts to recall an inode's grants, which were read from the state at the given Raft index. It does not
	// wait.
	Recall(kind grant.Kind, ino rfs.InodeID, held []state.Grant, at uint64)
}

// Config is what a Keeper needs. It has no defaults: replica.Options documents the fields of the same names.
type Config struct {
	State     *state.Machine // the keeper only reads it
	Leader    Leader
	Transport transport.Transport
	Arena     metapb.Arena
	Log       *slog.Logger
	// CatchUp returns when the state has the first group's newest map, or its context ends. It is nil in that group.
	CatchUp func(context.Context)
	Crowded func() bool // reports whether the disks of the replicas are nearly full
	Lags    func() bool // reports whether a replica misses commands; nil: never
	// RolledBack stops the replica, because the service has lost commands that it had applied.
	RolledBack func(why error)
	// Now is the only time that a chore may compare with one in the state. Package time serves for pauses and leases.
	Now func() agreed.Time

	SessionLease, TargetLease, RebuildAfter, PackRest time.Duration
	NoBalance                                         bool
	CleanRate                                         int
}

// Keeper runs the chores for one term of leadership. Any goroutine may call its methods and those of its parts.
type Keeper struct {
	Targets  *Targets
	Reach    *Reach
	Laggards *Laggards
	Queues   *Queues
	Moves    *Moves
	Sizes    *Sizes
	Trash    *Trash

	term   *term
	chores []chore
}

// term is what the chores of one leadership share.
type term struct {
	Config
	ctx   context.Context // ends with the leadership
	lines transport.Lines // connections to the targets
	runs  sync.WaitGroup
	touch atomic.Pointer[touch] // of a further Raft group; nil while it is cut off
}

// New returns the keeper of a leadership that lasts until ctx ends. Each target begins with a full lease.
func New(ctx context.Context, cfg Config) *Keeper {
	t := &term{Config: cfg, ctx: ctx, lines: transport.Lines{T: cfg.Transport}}
	k := &Keeper{term: t, Targets: newTargets(t), Moves: &Moves{term: t}}
	k.Reach = newReach(t, k.Targets)
	k.Laggards, k.Queues = newLaggards(t, k.Reach), &k.Reach.queues
	k.Targets.onLate = k.Laggards.fellSilent
	k.Sizes = &Sizes{term: t, targets: k.Targets, awaited: map[rfs.InodeID]time.Time{}}
	k.Trash = &Trash{term: t, targets: k.Targets}
	age, drain := &ager{term: t}, &drainer{term: t}
	deletion := &deleter{term: t, targets: k.Targets, first: firstCursors{}, busy: map[rfs.TargetID]bool{}}
	passes := []func() rest{
		t.releaseLeftovers, t.countDirs, t.sweepTrims, t.noteNames, deletion.pass, k.Sizes.pass,
		drain.pass, t.syncSnapshots, (&freer{term: t}).pass,
	}
	for _, expiry := range []func() rest{
		t.cleanJobs, (&squeezer{Trash: k.Trash}).pass, age.pass, k.Trash.pass, tender{t, k.Trash}.pass,
	} {
		passes = append(passes, k.Targets.rollbacks.afterReport(expiry))
	}
	probes := &prober{term: t}
	passes = append(passes, flusher{t, k.Trash}.pass, probes.pass, probes.watch)
	passes = append(passes, (&inspector{term: t, reviewed: time.Now()}).pass)
	if t.isFirst() {
		passes = append(passes, k.Moves.pass, k.Targets.downDead, k.Laggards.pass)
	}
	for _, pass := range passes {
		k.chores = append(k.chores, chore{pass, make(chan struct{}, 1)})
	}
	return k
}

// Run does the chores until the leadership ends.
func (k *Keeper) Run() {
	defer k.term.lines.Close()
	if k.Targets.rollbacks.found {
		k.term.RolledBack(errors.New("an earlier leader has found that"))
		return
	}
	for _, c := range k.chores {
		k.term.runs.Go(func() { c.run(k.term.ctx) })
	}
	k.term.runs.Wait()
}

// Wake tells the chores that the state may have new work for them. It does not wait.
func (k *Keeper) Wake() {
	for _, c := range k.chores {
		pause.Signal(c.work)
	}
}

// Heartbeat processes the heartbeat of a storage daemon. It reports whether Targets.Fenced may have changed.
func (k *Keeper) Heartbeat(ctx context.Context, h *metapb.Heartbeat) (fenced bool) {
	k.Reach.noteFailures(h)
	k.Queues.heartbeat(h, time.Now())
	k.Sizes.noteClocks(h) // must precede noteFences, which can unblock size recovery
	starved := k.Trash.heartbeat(h)
	if fenced = k.Targets.noteFences(h); fenced || starved {
		k.Wake()
	}
	k.Targets.heartbeat(ctx, h)
	return fenced
}

// Barred returns why a target must not register on a node yet, or "".
func (k *Keeper) Barred(ctx context.Context, id rfs.TargetID, on rfs.NodeID) string {
	if why := k.Targets.whyOusted(id); why != "" {
		return why
	}
	return cmp.Or(k.Reach.Barred(ctx, id, on), k.Laggards.barred(id, on))
}

// Forgive extends the deadlines of all targets by the time for which this process was stopped.
func (k *Keeper) Forgive(gap time.Duration) {
	k.Moves.losses.forgive(gap)
	k.Targets.forgive(gap)
}

// Failures returns why targets are down, as far as the leader knows, and what becomes of their data.
func (k *Keeper) Failures() (out []*metapb.TargetReport) {
	m := k.term.State.Map()
	for i := range m.Targets {
		t := &m.Targets[i]
		if t.State == placement.Up {
			continue
		}
		why := k.Reach.withMissers(m, t, cmp.Or(k.Reach.whyDown(t.ID), k.Laggards.whyDown(t.ID)))
		if next := k.Moves.outlook(m, t, time.Now()); next != "" {
			why = strings.TrimPrefix(why+"; "+next, "; ")
		}
		if why != "" {
			out = append(out, &metapb.TargetReport{Target: t.ID[:], Failed: true, Detail: why})
		}
	}
	return out
}

// execute calls Leader.RecallAndExecute, and converts its answer to an error. It fails if clients do not give their
// delegations back, or when the leadership is about to end.
func (t *term) execute(cmd *metapb.Command) error {
	rep := t.Leader.RecallAndExecute(t.ctx, cmd)
	if rep.GetPending() {
		return fmt.Errorf("a client has not given its delegation back yet: %w", rfs.ErrUnavailable)
	}
	return errorOf(rep)
}

func errorOf(rep *metapb.Response) error {
	return metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
}
