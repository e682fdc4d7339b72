package link

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/random"
	"rfs/transport"
	"rfs/transport/wire"
)

// session is the server's state of one client's Conn. It outlives its links by Config.Linger.
type session struct {
	t      *Transport
	nonce  rfs.UUID
	role   rfs.KeyRole // of the client's key
	name   string      // of the client's process
	cookie uint64      // tells the client whether the server still has this session
	serial uint32      // of its newest grant; guarded by credits.mu
	demand demand

	mu            sync.Mutex
	links         map[*link]struct{}
	requests      []*request // the newest request of each channel, whether running or replied to
	spareRequests *request
	expiry        *time.Timer   // runs while the session has no links
	hungUp        chan struct{} // closed when the client closed the last of its links
	ended         bool          // the session accepts no more requests
}

// clientKey names the session of a Conn. It includes the role of the cluster key, so that
// a peer cannot attach to a session of another role.
type clientKey struct {
	nonce rfs.UUID
	role  rfs.KeyRole
}

// attach adds a link to its client's session, and makes the session if there is none.
func (t *Transport) attach(hello wire.Hello, role rfs.KeyRole, l *link) (*session, wire.Grant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := clientKey{hello.Nonce, role}
	s := t.sessions[key]
	if s == nil {
		s = &session{t: t, nonce: hello.Nonce, role: role, name: hello.Name, cookie: random.Uint64(), links: map[*link]struct{}{}, hungUp: make(chan struct{})}
		t.sessions[key] = s
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.links[l] = struct{}{}
	if isDone(s.hungUp) {
		s.hungUp = make(chan struct{})
	}
	if s.expiry != nil {
		s.expiry.Stop()
		s.expiry = nil
	}
	return s, t.credits.grant(s)
}

func (s *session) allLinks() []*link {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Keys(s.links), func(a, b *link) int { return a.stream - b.stream })
}

// goaway closes the link. If the client closed its Conn, the session ends too.
func (s *session) goaway(l *link, g wire.Goaway) {
	if g.Reason == wire.ReasonBye {
		s.forget(true)
	}
	l.fail(errHangup)
}

// linkGone takes the link off its requests. A session without links ends after Linger.
func (s *session) linkGone(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.links, l)
	for _, r := range s.requests {
		if r != nil {
			r.detach(l)
		}
	}
	s.shrink()
	if len(s.links) == 0 && !isDone(s.hungUp) && l.closedByPeer() {
		close(s.hungUp)
	}
	if len(s.links) == 0 && s.expiry == nil && !s.ended {
		s.expiry = time.AfterFunc(s.t.cfg.Linger, func() { s.forget(false) })
	}
}

// isDone reports whether c is closed.
func isDone(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// forget ends the session: it cancels the contexts of its requests and drops their replies. Unless force is set, it
// does nothing if the client has reconnected.
func (s *session) forget(force bool) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	key := clientKey{s.nonce, s.role}
	if s.t.sessions[key] != s || !force && len(s.links) > 0 {
		return
	}
	delete(s.t.sessions, key)
	s.ended = true
	if force && !isDone(s.hungUp) {
		close(s.hungUp)
	}
	for l := range s.links {
		l.fail(errHangup)
	}
	for _, r := range s.requests {
		if r != nil {
			r.ctx.cancel(context.Canceled)
			r.stopCopy()
		}
	}
	s.requests = nil
}

// cancelRequests ends the contexts of the requests that srv runs.
func (t *Transport) cancelRequests(srv *server) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.sessions {
		s.mu.Lock()
		for _, r := range s.requests {
			if r != nil && r.server == srv {
				r.ctx.cancel(context.Canceled)
			}
		}
		s.mu.Unlock()
	}
}

// receive handles a frame from the client.
func (s *session) receive(l *link, h *wire.FrameHeader) error {
	if int(h.ID.Channel()) >= s.t.cfg.Messages {
		return fmt.Errorf("%w: %v on channel %d with %d message credits", wire.ErrFrame, h.Type, h.ID.Channel(), s.t.cfg.Messages)
	}
	switch h.Type {
	case wire.TypeReq:
		return s.onReq(l, h)
	case wire.TypeData:
		return s.onData(l, h)
	case wire.TypeTaken:
		_, err := l.body(h)
		if r := s.find(h.ID); r != nil && err == nil {
			r.copied(h.ID, l, h.Status)
		}
		return err
	case wire.TypeCancel:
		if _, err := l.body(h); err != nil {
			return err
		}
		if r := s.find(h.ID); r == nil || r.cancelled(h.ID, l) {
			l.sendControl(wire.TypeCancelAck, h.ID, queueOnly)
		}
		return nil
	}
	return fmt.Errorf("%w: %v from a client", wire.ErrFrame, h.Type)
}

// find returns the newest request on id's channel, which is not necessarily the request with that id.
func (s *session) find(id wire.RequestID) *request {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ch := int(id.Channel()); ch < len(s.requests) {
		return s.requests[ch]
	}
	return nil
}

// onReq runs the handler for a new request.
func (s *session) onReq(l *link, h *wire.FrameHeader) error {
	if h.Length > transport.MaxMessage-wire.HeaderSize {
		return fmt.Errorf("%w: REQ with a body of %d bytes", wire.ErrFrame, h.Length)
	}
	body, err := l.body(h)
	if err != nil {
		return err
	}
	var rh wire.ReqHeader
	if err := rh.Parse(body); err != nil {
		return err
	}
	var lent wire.Lent
	if rh.LentLen > 0 {
		if err := lent.Parse(body[len(body)-wire.LentSize:]); err != nil {
			return err
		}
	} else if l.qp != nil && (rh.SrcLen > rh.InlineLen || rh.DstLen > 0) {
		return fmt.Errorf("%w: REQ on a queue pair without the address of the lent memory", wire.ErrFrame)
	}
	r := s.register(l, h, &rh, body[wire.ReqHeaderSize:len(body)-int(rh.LentLen)], lent)
	if r != nil && !l.server.start(r) {
		_ = r.reply(wire.StatusUnavailable, nil, nil, 0, queueOnly)
		r.unref()
	}
	return nil
}

// register returns the request if its handler must run, because it is new or has to be executed again. It returns nil
// for a duplicate, whose reply is redirected to l, and for a late copy of an older request.
func (s *session) register(l *link, h *wire.FrameHeader, rh *wire.ReqHeader, rest []byte, lent wire.Lent) *request {
	ch, seq := int(h.ID.Channel()), h.ID.Sequence()
	var known *request
	defer func() {
		if known != nil {
			known.sendReply(queueOnly) // outside s.mu, because a queue pair may call back into the owners of frames
		}
	}()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		return nil
	}
	for ch >= len(s.requests) {
		s.requests = append(s.requests, nil)
	}
	old := s.requests[ch]
	if old != nil {
		switch at := old.id.Sequence(); {
		case seq < at:
			return nil
		case seq == at:
			s.t.stats.duplicates.Add(1)
			if !old.resent(l, rh.Attempt, lent) {
				known = old
				return nil
			}
			s.t.stats.executed.Add(1)
		}
	}
	r := s.spareRequests
	if r != nil {
		s.spareRequests = r.next
	} else {
		r = newRequest(s)
	}
	r.begin(l, h, rh, rest, lent)
	s.requests[ch] = r
	if old != nil && old.supersede() {
		old.next, s.spareRequests = s.spareRequests, old
	}
	return r
}

// recycle puts an unreferenced request on the free list that register uses.
func (s *session) recycle(r *request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.next, s.spareRequests = s.spareRequests, r
}

// onData reads pulled payload into the memory of the pull that waits for it.
func (s *session) onData(l *link, h *wire.FrameHeader) error {
	var rg wire.Range
	b, err := l.rd.message(min(wire.RangeSize, int(h.Length)))
	if err == nil {
		err = rg.Parse(b)
	}
	if err != nil {
		return err
	}
	n := int(h.Length) - wire.RangeSize
	if int(rg.Len) != n {
		return fmt.Errorf("%w: DATA announces %d bytes and has %d", wire.ErrFrame, rg.Len, n)
	}
	crc := wire.CRC(0, b)
	r := s.find(h.ID)
	if r == nil {
		return l.discard(h, crc, n)
	}
	p := r.beginData(h.ID, l, rg)
	if p == nil {
		return l.discard(h, crc, n)
	}
	err = l.payload(h, crc, p.dst)
	r.endData(p, err)
	return err
}
