package replica

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/internal/keeper"
	"rfs/raftmeta/internal/peering"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// lead is a leader's volatile state: session leases, recalls and range leases (grants.go), and requests that wait for
// changes. A new leader starts empty: it gives every session a full lease, and derives pending recalls from the
// replicated state. Leases run on the monotonic clock. If the leader's process was paused, it extends all leases by
// the length of the pause.
type lead struct {
	r    *Replica
	done chan struct{} // closed when the leadership ends
	ctx  context.Context
	stop context.CancelFunc

	clock  *agreed.Clock
	keeper *keeper.Keeper
	peers  *peering.Peers

	opens watch[rfs.InodeID]     // openers of an inode, or their caches, have changed
	waits watch[state.RequestID] // a lock was granted, or its wait ended
	maps  watch[struct{}]        // the map changed
	fence watch[struct{}]        // a storage daemon has heard of sessions that ended, or the map changed

	streams watch[rfs.InodeID] // the stream of an account has new changes
	reports watch[struct{}]    // the leader wants the clients' statistics

	clientVersions heardVersions[rfs.SessionID] // versions that clients understand
	targetVersions heardVersions[rfs.TargetID]  // versions that the targets' daemons understand

	synced   syncedReports
	news     mapNews
	loads    loads
	flows    flows
	history  history
	expired  recentIDs // the sessions whose leases have run out under this leader
	ways     ways
	grants   grants
	bars     bars
	leases   leases
	turns    turns
	limiter  limiter
	readers  jobReaders
	founders []attr.Member // when the leadership began
	heard    sync.Map      // when each host last sent a request: *atomic.Int64, in ns since the leadership began
}

// newLead begins the leadership. It runs in the group's loop, once the leader's own first entry has been applied.
func (r *Replica) newLead(term uint64) *lead {
	l := &lead{r: r, done: make(chan struct{}), history: history{began: time.Now()}}
	r.st.Lead(term)
	l.news.epoch.Store(uint32(r.st.Map().Epoch))
	l.ctx, l.stop = context.WithCancel(r.group.Context())
	l.clock = r.startClock(l.ctx)
	sessions := maps.Keys(r.st.SessionNames())
	l.leases = leases{length: r.opts.SessionLease, exists: r.st.HasSession, grants: &l.grants}
	l.leases.init(sessions)
	l.limiter.init(r.st)
	l.turns.lives = r.st.HasSession
	l.grants.core = grant.NewLeader(r.st, term, sessions)
	l.grants.rests, l.grants.calls = map[rfs.SessionID]rest{}, map[rfs.SessionID][]uint32{}
	o := &r.opts
	var catchUp func(context.Context)
	if o.number != 0 {
		catchUp = func(ctx context.Context) { l.peers.CatchUp(ctx) }
		l.grants.hurry = func() { l.peers.Hurry() }
	}
	l.keeper = keeper.New(l.ctx, keeper.Config{
		State: r.st, Leader: l, CatchUp: catchUp, Transport: o.Transport, Log: r.log, Crowded: l.Crowded,
		Now: l.clock.Now, Lags: r.hasSilentMember, RolledBack: r.group.RolledBack, Arena: o.Arena,
		SessionLease: o.SessionLease, TargetLease: o.TargetLease, RebuildAfter: o.RebuildAfter, PackRest: o.PackRest, NoBalance: o.NoBalance, CleanRate: o.CleanRate,
	})
	l.peers = peering.New(l.ctx, peering.Config{
		Number: o.number, Term: term, State: r.st, Leader: l, Keeper: l.keeper, Now: l.clock.Now,
		First: o.First, Transport: o.Transport, Arena: o.Arena, Log: r.log, Round: o.TargetLease / 24, SessionLease: o.SessionLease,
	})
	l.founders = slices.Clone(r.st.Summary().Members.Members)
	r.group.Go(l.watchLeases)
	r.group.Go(l.forgetContacts)
	r.group.Go(l.watchHost)
	r.group.Go(l.recallPassed)
	r.group.Go(func() {
		l.clock.Ready(l.ctx)
		l.peers.Run(l.keeper.Run)
	})
	return l
}

// Execute implements keeper.Leader.
func (l *lead) Execute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	l.peers.CountSnapshots(ctx, cmd)
	return l.r.executeOwn(ctx, cmd)
}

// RecallAndExecute implements keeper.Leader.
func (l *lead) RecallAndExecute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	return l.withNames(ctx, 0, func() *metapb.Response { return l.r.executeOwn(ctx, cmd) })
}

// Recall implements keeper.Leader.
func (l *lead) Recall(kind grant.Kind, ino rfs.InodeID, held []state.Grant, at uint64) {
	l.grants.recall(grant.Scope{Kind: kind}, ino, held, at)
}

// end ends the leadership, and wakes all requests that wait for it.
func (l *lead) end() {
	l.r.st.Resign()
	l.stop()
	close(l.done)
}

// changed wakes the requests that wait for the effects of a batch.
func (l *lead) changed(e *state.Effects) {
	if len(e.Opens) > 0 {
		l.grants.step(func(core *grant.Leader) {
			for _, x := range e.Left {
				core.Left(x.Session, x.Inode)
			}
			for _, ino := range e.Opens {
				l.opens.wake(ino)
			}
		})
	}
	for _, k := range e.Waits {
		l.waits.wake(k)
	}
	for _, account := range e.Streams {
		l.streams.wake(account)
	}
	l.peers.Changed(e)
	if e.Mapped && l.r.opts.number == 0 { // clients hear of maps from the first group
		l.maps.wake(struct{}{})
		l.fence.wake(struct{}{})
		l.mapChanged()
	}
	l.limiter.follow(e.Ended)
	if e.Queued {
		l.keeper.Wake()
	}
	for _, id := range e.Ended {
		l.leases.end(id)
	}
}

// watchLeases watches for expired leases. It ends the affected sessions, and declares the affected targets down.
func (l *lead) watchLeases() {
	every := max(min(l.r.opts.SessionLease, l.r.opts.TargetLease)/20, time.Millisecond)
	t := time.NewTicker(every)
	defer t.Stop()
	last := time.Now()
	for {
		select {
		case <-t.C:
		case <-l.ctx.Done():
			return
		}
		now := time.Now()
		if gap := now.Sub(last); gap > 4*every {
			l.r.log.Warn("the metadata leader was stopped for a while: all leases are extended", "gap", gap)
			l.keeper.Forgive(gap)
			l.leases.forgive(gap)
		}
		if l.r.opts.number == 0 {
			l.endExpired(now)
			l.keeper.Targets.Watch(now)
		}
		last = time.Now() // time spent on the commands must not count as a pause of the process
	}
}

func (l *lead) endExpired(now time.Time) {
	ids := l.leases.expired(now)
	if len(ids) == 0 {
		return
	}
	l.r.log.Warn("sessions expired", "sessions", ids)
	l.expired.add(ids)
	op := &metapb.EndSession{Sessions: ids, Expired: true, Silent: l.r.st.Map().Has(withSilentEnds)}
	l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}})
}

// hasSilentMember reports whether another replica does not answer this leader.
func (r *Replica) hasSilentMember() bool {
	for _, m := range r.st.Summary().Members.Members {
		if m.ID != r.group.ID() && !r.group.Peer(m.ID).Answers {
			return true
		}
	}
	return false
}
