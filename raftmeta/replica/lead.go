package replica

import (
	"context"
	"sync"
	"time"

	"rfs"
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
	fence watch[struct{}]        // a storage daemon has heard of sessions that ended

	stored hlc.Highest // of the tags that targets have stored (clock.go)

	reports watch[struct{}] // clients are to report what they did

	clientVersions heardVersions[rfs.SessionID] // versions that clients understand
	targetVersions heardVersions[rfs.TargetID]  // versions that the targets' daemons understand

	losses losses
	shares balance
	synced gatherer
	news   mapNews
	loads  loads
	ranges rangeLeases

	mu         sync.Mutex
	sessions   map[rfs.SessionID]*lease
	targets    map[rfs.TargetID]*pulse
	fences     map[rfs.TargetID]uint32   // the target knows of all session ends with lower numbers
	number     uint64                    // of the last event. It begins at term << 32, so that it rises across leaders
	recovering map[rfs.InodeID]time.Time // files whose size is being recovered, with the time at which recoverTime began
}

// lease is the lease of a session, with the events that the session has not acknowledged.
type lease struct {
	contact
	until    time.Time
	events   []*metapb.Event
	recalled map[rfs.InodeID]recall // sent and not acknowledged
	asked    map[uint64]*question   // by number, those that it has not answered
	kick     chan struct{}          // closed when there is an event, or the session ended
	last     uint64                 // number of the last event that was sent to it
	report   uint64                 // number of its last counts that were added up
	old      bool                   // the session is older than the leadership
	ranges   bool                   // the session asks before it uses a shared file
	expired  bool                   // the session's end is under way, and no renewal stops it
	ended    bool
}

// A recall is an event that takes a lease back, with the time at which the session was asked first.
type recall struct {
	*metapb.Recall
	since time.Time
}

// pulse is the last heartbeat of a target.
type pulse struct {
	seen           time.Time
	capacity, used int64
}

// watch wakes the requests that wait for a change of K.
type watch[K comparable] struct {
	mu sync.Mutex
	m  map[K]chan struct{}
}

// on returns a channel that is closed at the next change of k. The caller takes it before it looks at the state.
func (w *watch[K]) on(k K) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.m == nil {
		w.m = map[K]chan struct{}{}
	}
	c := w.m[k]
	if c == nil {
		c = make(chan struct{})
		w.m[k] = c
	}
	return c
}

func (w *watch[K]) wake(k K) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c := w.m[k]; c != nil {
		close(c)
		delete(w.m, k)
	}
}

// newLead begins the leadership, in the loop, when the state has the leader's own first entry.
func (r *Replica) newLead(term uint64) *lead {
	l := &lead{
		r: r, term: term, done: make(chan struct{}), number: term << 32,
		sessions: map[rfs.SessionID]*lease{}, fences: map[rfs.TargetID]uint32{}, targets: map[rfs.TargetID]*pulse{}, recovering: map[rfs.InodeID]time.Time{},
	}
	l.news.epoch.Store(uint32(r.st.Map().Epoch))
	l.ctx, l.stop = context.WithCancel(r.ctx)
	now := time.Now()
	for id := range r.st.SessionNames() {
		l.sessions[id] = newLease(now.Add(r.opts.SessionLease))
		l.sessions[id].old = true
	}
	for _, t := range r.st.Map().Targets {
		l.targets[t.ID] = &pulse{seen: now}
	}
	r.wg.Go(l.watchLeases)
	r.wg.Go(l.clean)
	r.wg.Go(l.rebuildLost)
	return l
}

func newLease(until time.Time) *lease {
	return &lease{until: until, recalled: map[rfs.InodeID]recall{}, asked: map[uint64]*question{}, kick: make(chan struct{})}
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
		l.usersChanged(ino)
	}
	for _, k := range e.Waits {
		l.waits.wake(k)
	}
	if e.Mapped {
		l.maps.wake(struct{}{})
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
	x := l.sessions[id]
	if x == nil {
		return
	}
	x.ended = true
	for _, q := range x.asked {
		close(q.answered)
	}
	x.wake()
	delete(l.sessions, id)
}

// wake has the session's poll look again. mu is held.
func (x *lease) wake() {
	close(x.kick)
	x.kick = make(chan struct{})
}

// renew extends the lease of a session that is in the state. It returns nil if the session's end is already under way.
func (l *lead) renew(id rfs.SessionID) *lease {
	l.mu.Lock()
	defer l.mu.Unlock()
	x := l.sessions[id]
	if x == nil {
		x = newLease(time.Time{})
		l.sessions[id] = x
	}
	if x.expired {
		return nil
	}
	x.until = time.Now().Add(l.r.opts.SessionLease)
	return x
}

// recall sends a session the event to lower its cache of a file, or to give a directory back, unless it has sent one
// since the grant.
func (l *lead) recall(id rfs.SessionID, e *metapb.Recall, grant uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	x := l.sessions[id]
	if x == nil {
		return
	}
	ino := rfs.InodeID(e.GetInode())
	old, again := x.recalled[ino]
	if again && old.GetAt() >= grant && old.GetMode() <= e.GetMode() {
		return
	}
	if !again {
		old.since = time.Now()
	}
	x.recalled[ino] = recall{e, old.since}
	l.post(x, &metapb.Event{Kind: &metapb.Event_Recall{Recall: e}})
}

// post queues an event. mu is held.
func (l *lead) post(x *lease, e *metapb.Event) {
	l.number++
	e.Number = l.number
	x.events = append(x.events, e)
	x.wake()
}

func (l *lead) recallDone(id rfs.SessionID, ino rfs.InodeID, at uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if x := l.sessions[id]; x != nil && x.recalled[ino].GetAt() <= at {
		delete(x.recalled, ino)
	}
}

// A question is a SizeWanted that a session was sent.
type question struct {
	number   uint64
	inode    rfs.InodeID
	answered chan struct{} // closed when the session has answered, or ended
}

// ask asks a session for the size of a file, or to give back its range leases of it. If the session has not fetched an earlier such question yet
// with a number above since, its answer to that is new enough.
func (l *lead) ask(id rfs.SessionID, ino rfs.InodeID, ranges bool, since uint64) *question {
	l.mu.Lock()
	defer l.mu.Unlock()
	x := l.sessions[id]
	if x == nil {
		q := &question{number: l.number, inode: ino, answered: make(chan struct{})}
		close(q.answered)
		return q
	}
	for _, e := range x.events {
		w, n := e.GetSizeWanted(), e.GetNumber()
		if q := x.asked[n]; q != nil && q.inode == ino && w.GetRanges() == ranges && n > max(x.last, since) {
			return q
		}
	}
	l.post(x, &metapb.Event{Kind: &metapb.Event_SizeWanted{SizeWanted: &metapb.SizeWanted{Inode: uint64(ino), Ranges: ranges}}})
	q := &question{number: l.number, inode: ino, answered: make(chan struct{})}
	x.asked[q.number] = q
	return q
}

// await returns when the question is answered, or false if the time or the leadership ends before.
func (l *lead) await(ctx context.Context, q *question) bool {
	select {
	case <-q.answered:
		return true
	case <-ctx.Done():
		return false
	case <-l.done:
		return false
	}
}

// answered ends a question.
func (l *lead) answered(id rfs.SessionID, op *metapb.EventDone) {
	l.mu.Lock()
	var q *question
	if x := l.sessions[id]; x != nil {
		q = x.asked[op.GetNumber()]
		delete(x.asked, op.GetNumber())
	}
	l.mu.Unlock()
	if q == nil {
		return
	}
	if op.GetPages() {
		l.ranges.keepPages(q.inode, id)
	}
	close(q.answered)
}

// poll waits for events that the session has not seen, or for a newer map, until ctx ends or the session is to report.
func (l *lead) poll(ctx context.Context, x *lease, seen uint64, have rfs.Epoch) (events []*metapb.Event, epoch rfs.Epoch, ended bool) {
	report := l.reports.on(struct{}{})
	for {
		l.mu.Lock()
		n := 0
		for n < len(x.events) && x.events[n].GetNumber() <= seen {
			n++
		}
		x.events = x.events[n:]
		events, ended = x.events[:min(len(x.events), maxEvents)], x.ended
		if len(events) > 0 {
			x.last = max(x.last, events[len(events)-1].GetNumber())
		}
		kick := x.kick
		l.mu.Unlock()
		epoch = l.news.told()
		if len(events) > 0 || ended || epoch > have {
			return events, epoch, ended
		}
		select {
		case <-kick:
		case <-report:
			return nil, epoch, false
		case <-ctx.Done():
			return nil, epoch, false
		case <-l.done:
			return nil, epoch, false
		}
	}
}

// maxEvents bounds the events of one answer, which must fit a header.
const maxEvents = 128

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
