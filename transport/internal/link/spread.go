package link

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs/transport/wire"
)

// A queue pair costs its server pinned memory, and most clients are idle most of the time. So a Conn whose first link
// has a queue pair dials its other links only when it gets busy, and closes them when it has been quiet for a while.
// No call waits for them: it takes the first link meanwhile.
//
// A Conn is busy if its calls move lapBytes within lapTime. That is little, because the first links of all clients
// share one rail.
const (
	lapBytes   = 1 << 20
	lapTime    = 10 * time.Second
	callBytes  = 1 << 10 // what a call counts beside its payload
	quietTicks = 20      // the other links stay for this many intervals of Config.Keepalive
)

// spread tracks whether a Conn needs all its links.
type spread struct {
	bytes atomic.Uint64

	mu      sync.Mutex
	lap     time.Time     // when bytes last passed a multiple of lapBytes
	busy    time.Time     // when the Conn was last busy
	changed chan struct{} // closed when the links may be needed; nil if nobody waits
}

// count notes a call with that much payload.
func (s *spread) count(payload uint64) {
	n := payload + callBytes
	if s.bytes.Add(n)%lapBytes >= n {
		return
	}
	now := time.Now()
	s.mu.Lock()
	if now.Sub(s.lap) < lapTime {
		s.busy = now
	}
	s.lap = now
	s.mu.Unlock()
	s.wake()
}

// wake makes the streams without a link look again whether they are needed.
func (s *spread) wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// spare returns nil if the stream needs a link. Otherwise the channel is closed when that may have changed.
func (c *Conn) spare(stream int) <-chan struct{} {
	s := &c.spread
	s.mu.Lock()
	defer s.mu.Unlock()
	first := c.links[0].Load()
	if stream == 0 || first == nil || first.qp == nil || first.dead.Load() || first.lane.isAvoided() || c.onlyRail.Load() != nil ||
		time.Since(s.busy) < quietTicks*c.t.cfg.Keepalive {
		return nil
	}
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.changed
}

// awaitNeed waits until the stream needs a link. It reports false if the Conn is closed first.
func (c *Conn) awaitNeed(stream int) bool {
	for changed := c.spare(stream); changed != nil; changed = c.spare(stream) {
		select {
		case <-changed:
		case <-c.ctx.Done():
			return false
		}
	}
	return true
}

// retire is called at each tick of l, and reports whether it has closed l. A link that is not needed gets no new calls,
// and is closed one tick later. Calls that take longer go on over the first link.
func (c *Conn) retire(l *link) bool {
	if !l.retiring {
		if c.links[l.stream].Load() == l && c.spare(l.stream) != nil {
			l.retiring = true
			l.draining.Store(true)
		}
		return false
	}
	l.hangUp("the link is not needed")
	return true
}

// hangUp closes a link of a Conn that goes on.
func (l *link) hangUp(why string) {
	l.markDead(errHangup) // or the server's hangup might count as an error
	l.sendGoaway(wire.ReasonClosing, why)
	l.fail(errHangup)
}

// shrink frees what a session keeps only for speed. It is called when a link ends, as those of a client do that has
// become idle. The replies stay. s.mu is held.
func (s *session) shrink() {
	s.spareRequests = nil
	for _, r := range s.requests {
		if r != nil && r.refs.Load() == 1 { // its handler has returned
			r.body = nil
		}
	}
}
