package replica

import (
	"iter"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// leases are the leases of all sessions.
//
// A session survives for a full lease after the leader last heard from its client, because a client may come back
// after a network outage. The leader notices a dead process sooner, because the kernel closes its connections. If the
// client does not reconnect within attr.TrustTime, during which it may still use its caches, the session ends. The
// storage daemons then refuse (fence) the session's writes, and only after that may others open a file that it wrote.
type leases struct {
	length time.Duration
	exists func(rfs.SessionID) bool // whether the replicated state has the session
	grants *grants                  // is notified when a lease begins or ends

	mu sync.Mutex
	of map[rfs.SessionID]*lease
}

// lease is the lease of a session.
type lease struct {
	contact
	until   time.Time
	report  uint64 // number of the last statistics report that was counted
	expired bool   // the session's end is under way, and no renewal stops it
}

// contact is the last contact with a session's client.
type contact struct {
	at      time.Time
	addr    string
	build   string
	key     string          // name of the client's node key
	trusted time.Time       // until when the client may use its caches
	hangup  <-chan struct{} // closed when the client's connection closes; nil: the transport does not tell
	hungUp  time.Time       // when the leader noticed the hangup
}

// init gives each session that a new leader finds a full lease.
func (ls *leases) init(sessions iter.Seq[rfs.SessionID]) {
	ls.of = map[rfs.SessionID]*lease{}
	until := time.Now().Add(ls.length)
	for id := range sessions {
		ls.of[id] = &lease{until: until}
	}
}

// renew extends the lease of a session. It returns nil if the session has ended, or its end is under way.
func (ls *leases) renew(id rfs.SessionID) *lease {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	x := ls.of[id]
	if x == nil {
		if !ls.exists(id) { // end may have run already, and nothing would remove the lease again
			return nil
		}
		x = &lease{}
		ls.of[id] = x
		ls.grants.step(func(core *grant.Leader) { core.Opened(id) })
	}
	if x.expired {
		return nil
	}
	x.until = time.Now().Add(ls.length)
	return x
}

// end drops the lease of a session that has ended.
func (ls *leases) end(id rfs.SessionID) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	delete(ls.of, id)
	ls.grants.step(func(core *grant.Leader) {
		core.Ended(id)
		delete(ls.grants.rests, id)
		delete(ls.grants.calls, id)
	})
}

func (ls *leases) count() int {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return len(ls.of)
}

// maxBuild bounds what a client can add to the list of sessions.
const maxBuild = 100

// polled notes that a session asked for events. It returns the time since the previous poll (0 if there was none), and
// whether this poll carries a report that has not been counted yet.
func (ls *leases) polled(x *lease, req transport.Request, m *metapb.EventsRequest) (since time.Duration, newCounts bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := time.Now()
	if !x.at.IsZero() {
		since = now.Sub(x.at)
	}
	x.contact = contact{at: now, addr: req.Peer().Addr, key: req.Peer().Key, trusted: x.until}
	if len(m.GetBuild()) <= maxBuild {
		x.build = m.GetBuild()
	}
	if trust := time.Duration(m.GetTrust()); trust > 0 {
		x.trusted = now.Add(trust)
	}
	if h, ok := req.(transport.Hangup); ok {
		x.hangup = h.HungUp()
	}
	if newCounts = len(m.GetCounts())+len(m.GetFlows()) > 0 && m.GetReport() > x.report; newCounts {
		x.report = m.GetReport()
	}
	return since, newCounts
}

// maxExpired bounds the sessions that one command ends, which takes some milliseconds. The others follow soon.
const maxExpired = 1000

// expired returns the sessions whose lease has expired or whose process has died. If more than half of all clients
// hang up at once, the likely cause is the network or a firewall, so hangups are ignored and only the leases count.
func (ls *leases) expired(now time.Time) (ids []uint32) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	gone := 0
	for _, x := range ls.of {
		if x.isGone(now) {
			gone++
		}
	}
	for id, x := range ls.of {
		if now.After(x.until) || 2*gone <= len(ls.of) && x.isDead(now, ls.length) {
			x.expired = true
			if ids = append(ids, uint32(id)); len(ids) == maxExpired {
				break
			}
		}
	}
	return ids
}

// lapsed returns the sessions that have not polled for a lease. A further group leaves their end to the first one.
func (ls *leases) lapsed(now time.Time) (ids []uint32) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, x := range ls.of {
		if now.After(x.until) {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// stopRenewing lets leases run out. The sessions cannot end at once, since their clients still trust their caches.
func (ls *leases) stopRenewing(ids []uint32) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, id := range ids {
		if x := ls.of[rfs.SessionID(id)]; x != nil {
			x.expired = true
		}
	}
}

// isGone reports whether the session's process has hung up, and has not come back.
func (c *contact) isGone(now time.Time) bool {
	if !pause.IsOver(c.hangup) {
		return false
	}
	if c.hungUp.IsZero() {
		c.hungUp = now
	}
	return true
}

// isDead reports whether the process has hung up and its grace period for reconnecting is over.
func (c *contact) isDead(now time.Time, lease time.Duration) bool {
	return c.isGone(now) && now.After(c.trusted) && now.Sub(c.hungUp) > attr.TrustTime(lease)
}

// forgive extends all leases by the time for which the leader was stopped.
func (ls *leases) forgive(gap time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, x := range ls.of {
		x.until, x.trusted = x.until.Add(gap), x.trusted.Add(gap)
		if !x.hungUp.IsZero() {
			x.hungUp = x.hungUp.Add(gap)
		}
	}
}

// contacts adds the last contact to each session.
func (ls *leases) contacts(all []*metapb.SessionInfo) []*metapb.SessionInfo {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, s := range all {
		if x := ls.of[rfs.SessionID(s.Id)]; x != nil && !x.at.IsZero() {
			s.Addr, s.Build, s.Key, s.Silent = x.addr, x.build, x.key, int64(time.Since(x.at))
		}
	}
	return all
}

// recentIDs is a set of sessions that remembers at least the last maxRecent.
type recentIDs struct {
	mu            sync.Mutex
	recent, older map[uint32]bool
}

const maxRecent = 1 << 16

func (r *recentIDs) add(ids []uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.recent == nil || len(r.recent) >= maxRecent {
		r.recent, r.older = map[uint32]bool{}, r.recent
	}
	for _, id := range ids {
		r.recent[id] = true
	}
}

func (r *recentIDs) has(id uint32) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.recent[id] || r.older[id]
}

// evictions records the sessions that administrators have ended through this replica. Their clients are told of the
// eviction, and do not open a new session. A client that reconnects to a different leader does open one, but reclaims
// neither its unwritten bytes nor its locks (state.lapses).
type evictions struct{ recentIDs }

// note records an eviction before its command is proposed, so that each poll after the session's end learns of it.
func (e *evictions) note(op *metapb.EndSession) {
	if op.GetExpired() {
		e.add(op.GetSessions())
	}
}

// refuse answers the poll of a session that has ended.
func (e *evictions) refuse(id uint32) *metapb.Response {
	if !e.has(id) {
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended: its lease was not renewed in time, or it was closed", id)
	}
	rep := metapb.Refuse(wire.StatusSessionLost, "session %d ended: an administrator evicted it", id)
	rep.Evicted = true
	return rep
}
