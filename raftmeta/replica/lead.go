package replica

import (
	"context"
	"maps"
	"sync"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/internal/hlc"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// lead is the volatile knowledge of a leader: leases, events that wait for delivery, and requests that wait for changes.
// A new leader begins with nothing. Every lease then lasts for its full length, and pending recalls follow from the
// state. Leases run on the monotonic clock. A leader that was itself stopped for a while extends all leases by that
// time.
type lead struct {
	r    *Replica
	term uint64
	done chan struct{} // closed when the leadership ends
	ctx  context.Context
	stop context.CancelFunc

	opens watch[rfs.InodeID]     // openers of an inode, or their caches, have changed
	waits watch[state.RequestID] // a lock was granted, or its wait ended
	maps  watch[struct{}]        // the map changed
	queue watch[struct{}]        // there is something for the cleaner
	fence watch[struct{}]        // a storage daemon has heard of sessions that ended, or the map changed

	stored hlc.Highest // of the tags that targets have stored (clock.go)

	reports watch[struct{}] // clients are to report what they did

	clientVersions heardVersions[rfs.SessionID] // versions that clients understand
	targetVersions heardVersions[rfs.TargetID]  // versions that the targets' daemons understand

	losses losses
	shares balance
	synced gatherer
	news   mapNews
	loads  loads
	grants grants

	mu         sync.Mutex
	sessions   map[rfs.SessionID]*lease
	targets    map[rfs.TargetID]*pulse
	fences     map[rfs.TargetID]uint32   // the target knows of all session ends with lower numbers
	recovering map[rfs.InodeID]time.Time // files whose size is being recovered, with the time at which recoverTime began
}

// lease is the lease of a session.
type lease struct {
	contact
	until   time.Time
	report  uint64 // number of its last counts that were added up
	expired bool   // the session's end is under way, and no renewal stops it
}

// pulse is the last heartbeat of a target.
type pulse struct {
	seen           time.Time
	capacity, used int64
}

// newLead begins the leadership, in the loop, when the state has the leader's own first entry.
func (r *Replica) newLead(term uint64) *lead {
	l := &lead{
		r: r, term: term, done: make(chan struct{}),
		sessions: map[rfs.SessionID]*lease{}, fences: map[rfs.TargetID]uint32{}, targets: map[rfs.TargetID]*pulse{}, recovering: map[rfs.InodeID]time.Time{},
	}
	l.news.epoch.Store(uint32(r.st.Map().Epoch))
	l.ctx, l.stop = context.WithCancel(r.group.Context())
	now := time.Now()
	for id := range r.st.SessionNames() {
		l.sessions[id] = &lease{until: now.Add(r.opts.SessionLease)}
	}
	l.grants.core = grant.NewLeader(r.st, term, maps.Keys(l.sessions))
	for _, t := range r.st.Map().Targets {
		l.targets[t.ID] = &pulse{seen: now}
	}
	r.group.Go(l.watchLeases)
	r.group.Go(l.clean)
	r.group.Go(l.rebuildLost)
	return l
}

// end ends the leadership, and wakes all requests that wait for it.
func (l *lead) end() {
	l.stop()
	close(l.done)
}

// changed wakes the requests that wait for the effects of a batch.
func (l *lead) changed(e *state.Effects) {
	for _, ino := range e.Opens {
		l.opens.wake(ino)
		l.grants.step(func(core *grant.Leader) { core.UsersChanged(ino) })
	}
	for _, k := range e.Waits {
		l.waits.wake(k)
	}
	if e.Mapped {
		l.maps.wake(struct{}{})
		l.fence.wake(struct{}{})
		l.mapChanged()
	}
	if e.Queued {
		l.queue.wake(struct{}{})
	}
	for _, id := range e.Ended {
		l.endSession(id)
	}
}

func (l *lead) endSession(id rfs.SessionID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.sessions, id)
	l.grants.step(func(core *grant.Leader) { core.Ended(id) })
}

// renew extends the lease of a session that is in the state. It returns nil if the session's end is already under way.
func (l *lead) renew(id rfs.SessionID) *lease {
	l.mu.Lock()
	defer l.mu.Unlock()
	x := l.sessions[id]
	if x == nil {
		x = &lease{}
		l.sessions[id] = x
		l.grants.step(func(core *grant.Leader) { core.Opened(id) })
	}
	if x.expired {
		return nil
	}
	x.until = time.Now().Add(l.r.opts.SessionLease)
	return x
}

// watchLeases ends sessions and declares targets down whose leases have ended.
func (l *lead) watchLeases() {
	every := max(min(l.r.opts.SessionLease, l.r.opts.TargetLease)/20, time.Millisecond)
	t := time.NewTicker(every)
	defer t.Stop()
	last, spaced := time.Now(), time.Now()
	for {
		select {
		case <-t.C:
		case <-l.ctx.Done():
			return
		}
		now := time.Now()
		if gap := now.Sub(last); gap > 4*every {
			l.forgive(gap)
		}
		l.endExpired(now)
		l.downLate(now)
		if now.Sub(spaced) >= l.r.opts.TargetLease {
			spaced = now
			l.recordSpace()
		}
		last = time.Now() // the time of the commands is no pause of the process
	}
}

// forgive extends every lease by the time for which this process was stopped.
func (l *lead) forgive(gap time.Duration) {
	l.r.log.Warn("the metadata leader was stopped for a while: all leases are extended", "gap", gap)
	l.losses.forgive(gap)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, x := range l.sessions {
		x.until = x.until.Add(gap)
		x.forgive(gap)
	}
	for _, p := range l.targets {
		p.seen = p.seen.Add(gap)
	}
}

func (l *lead) endExpired(now time.Time) {
	ids := l.expired(now, l.r.opts.SessionLease)
	if len(ids) == 0 {
		return
	}
	l.r.log.Warn("sessions expired", "sessions", ids)
	op := &metapb.EndSession{Sessions: ids, Expired: true, Silent: l.r.st.Map().Has(placement.Version3)}
	l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}})
}

// downLate declares targets down that were silent for a lease.
func (l *lead) downLate(now time.Time) {
	m := l.r.st.Map()
	var late []rfs.TargetID
	l.mu.Lock()
	for i := range m.Targets {
		t := &m.Targets[i]
		p := l.targets[t.ID]
		if p == nil {
			p = &pulse{seen: now}
			l.targets[t.ID] = p
		}
		if m.IsUp(t.ID) && now.Sub(p.seen) > l.r.opts.TargetLease {
			late = append(late, t.ID)
		}
	}
	l.mu.Unlock()
	l.down(l.ctx, late, "silent for a lease")
}

func (l *lead) down(ctx context.Context, ids []rfs.TargetID, why string) {
	if len(ids) == 0 {
		return
	}
	l.r.log.Warn("targets down", "targets", ids, "why", why)
	op := &metapb.TargetState{}
	for _, id := range ids {
		op.Targets = append(op.Targets, id[:])
	}
	l.r.executeOwn(ctx, &metapb.Command{Op: &metapb.Command_TargetState{TargetState: op}})
}

// recordSpace stores the space of targets in the map, where it has changed by more than 0.5 %.
func (l *lead) recordSpace() {
	m := l.r.st.Map()
	op := &metapb.TargetSpace{}
	l.mu.Lock()
	for i := range m.Targets {
		t, p := &m.Targets[i], l.targets[m.Targets[i].ID]
		if p == nil || p.capacity == 0 {
			continue
		}
		if d := p.used - t.Used; p.capacity != t.Capacity || max(d, -d) > p.capacity/200 {
			op.Spaces = append(op.Spaces, &metapb.Space{Target: t.ID[:], Capacity: p.capacity, Used: p.used})
		}
	}
	l.mu.Unlock()
	if len(op.Spaces) > 0 {
		l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_TargetSpace{TargetSpace: op}})
	}
}

// heartbeat handles the heartbeat of a storage daemon.
func (l *lead) heartbeat(ctx context.Context, h *metapb.Heartbeat) *metapb.Response {
	r := l.r
	l.noteClocks(h) // first: a fence lets the sizes of files be recovered
	l.noteFences(h)
	var failed []rfs.TargetID
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); t.GetFailed() {
			failed = append(failed, id)
		} else {
			l.heard(id, t.GetCapacity(), t.GetUsed())
		}
	}
	m := r.st.Map()
	var fell []rfs.TargetID
	for _, id := range failed {
		if m.IsUp(id) {
			fell = append(fell, id)
		}
	}
	l.down(ctx, fell, "its daemon says that it failed")
	return &metapb.Response{Heartbeat: r.st.HeartbeatReply(h, r.opts.TargetLease)}
}

// heard notes that a target is alive.
func (l *lead) heard(id rfs.TargetID, capacity, used int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.targets[id] = &pulse{seen: time.Now(), capacity: capacity, used: used}
}
