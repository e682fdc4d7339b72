package replica

import (
	"context"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// The end of clients that died.
//
// A session lasts for its lease after the leader heard from its client, because a client whose network is cut may come
// back. The leader notices the end of a process earlier: the process's kernel closes its connections. If the client does
// not come back within attr.TrustTime, during which it may still use its caches, the session ends. The storage daemons
// then refuse (fence) the session's writes, and only after that may others open a file that it wrote.

// contact is the last contact with a session's client.
type contact struct {
	at      time.Time
	addr    string
	trusted time.Time       // until when the client may use its caches
	hangup  <-chan struct{} // closed when the client's connection closes; nil: the transport does not tell
	hungUp  time.Time       // when the leader saw that
}

// heardFrom notes that a session asked for events. It returns when it did so last.
func (l *lead) heardFrom(x *lease, req transport.Request, m *metapb.EventsRequest) (last time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	last = x.at
	x.contact = contact{at: now, addr: req.Peer().Addr, trusted: x.until}
	if trust := time.Duration(m.GetTrust()); trust > 0 {
		x.trusted = now.Add(trust)
	}
	if h, ok := req.(transport.Hangup); ok {
		x.hangup = h.HungUp()
	}
	return last
}

// maxExpired bounds the sessions that one command ends, which takes some milliseconds. The others follow soon.
const maxExpired = 1000

// expired returns sessions whose leases have ended, or whose processes have. If more than half of all clients hang
// up at once, the cause is a network or a firewall that closes connections, and only the leases count.
func (l *lead) expired(now time.Time, lease time.Duration) (ids []uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	gone := 0
	for _, x := range l.sessions {
		if x.isGone(now) {
			gone++
		}
	}
	for id, x := range l.sessions {
		if now.After(x.until) || 2*gone <= len(l.sessions) && x.isDead(now, lease) {
			x.expired = true
			if ids = append(ids, uint32(id)); len(ids) == maxExpired {
				break
			}
		}
	}
	return ids
}

// isGone reports whether the session's process has hung up, and has not come back.
func (c *contact) isGone(now time.Time) bool {
	if !isClosed(c.hangup) {
		return false
	}
	if c.hungUp.IsZero() {
		c.hungUp = now
	}
	return true
}

// isDead reports whether the process is gone and has had the time to come back.
func (c *contact) isDead(now time.Time, lease time.Duration) bool {
	return c.isGone(now) && now.After(c.trusted) && now.Sub(c.hungUp) > attr.TrustTime(lease)
}

// forgive extends the contact by the time for which the leader was stopped.
func (c *contact) forgive(gap time.Duration) {
	c.trusted = c.trusted.Add(gap)
	if !c.hungUp.IsZero() {
		c.hungUp = c.hungUp.Add(gap)
	}
}

// listSessions returns all sessions. If the request asks for that, it first waits until all targets refuse the sessions
// that have ended.
func (r *Replica) listSessions(ctx context.Context, l *lead, op *metapb.ListSessions) *metapb.Response {
	if !l.await(ctx, func() <-chan struct{} {
		news := l.fence.on(struct{}{})
		if op.GetFenced() && !l.keeper.Targets.Fenced() {
			return news
		}
		return nil
	}) {
		return l.pending()
	}
	return &metapb.Response{Sessions: l.contacts(r.st.SessionInfos())}
}

// contacts adds the last contact to each session.
func (l *lead) contacts(all []*metapb.SessionInfo) []*metapb.SessionInfo {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range all {
		if x := l.sessions[rfs.SessionID(s.Id)]; x != nil && !x.at.IsZero() {
			s.Addr, s.Silent = x.addr, int64(time.Since(x.at))
		}
	}
	return all
}
