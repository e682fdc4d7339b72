package link

import (
	"context"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"rfs/internal/base/fair"
	"rfs/internal/base/nodekey"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/transport"
	"rfs/transport/wire"
)

// request is the server's state of one call: the request, and then its reply, which stays
// until the client uses the channel again.
//
//	begin -> run: handler { Pull..., Reply } -> replied
//
// The client may resend a request over another link. If the handler is still running, it continues on that link. If it
// has replied, the reply is sent again. A reply's payload is not kept, however, so such a request is executed again.
//
// The session recycles a request once its channel, its handler and its link have all dropped their references.
type request struct {
	s    *session
	next *request // in session.spareRequests
	refs atomic.Int32

	ctx  handlerCtx
	wake chan struct{}             // wakes Reply
	turn fair.Item[waitingRequest] // its place in the queue of the server's rounds

	// These do not change between begin and the last unref.
	server *server
	id     wire.RequestID
	op     wire.Op
	body   []byte // header, then payload if it is inline
	hdrLen int
	srcLen int
	dstLen int
	inline bool
	peer   transport.Peer
	label  nodekey.Label

	mu          sync.Mutex
	link        *link // the link on which the client awaits the reply; nil if it broke
	attempt     uint16
	lent        wire.Lent // where the client's memory is, for a device or a copy
	isCancelled bool      // the client does not want a reply

	// The reply.
	replied   bool
	replying  bool   // Reply has not returned, so that push is still valid
	pushed    bool   // the reply has payload
	push      []byte // its payload
	respFrame frame
	replyLink *link // the last link that respFrame was queued on
	sending   bool  // replyLink is still using respFrame
	copying   bool  // the client copies push from this process
	arrived   bool  // the client has the payload
	mark      mark  // proves to the client that push is still valid

	// These fields track RDMA operations on the client's memory.
	deviceOps int   // READs and WRITEs under way
	ackLink   *link // gets the CANCEL_ACK when they are done

	pulls      *pull
	sparePulls *pull
	pullID     uint32
}

func newRequest(s *session) *request {
	r := &request{s: s, wake: make(chan struct{}, 1)}
	r.respFrame.owner = r
	return r
}

// begin fills r from a REQ. r then has two references: the channel's and the handler's.
func (r *request) begin(l *link, h *wire.FrameHeader, rh *wire.ReqHeader, rest []byte, lent wire.Lent) {
	r.refs.Store(2)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.server, r.id, r.op = l.server, h.ID, rh.Op
	r.body = append(r.body[:0], rest...)
	r.hdrLen, r.srcLen, r.dstLen = int(rh.HeaderLen), int(rh.SrcLen), int(rh.DstLen)
	r.inline = rh.InlineLen == rh.SrcLen
	r.peer = transport.Peer{Node: r.s.name, Role: r.s.role, Session: uint32(h.Session), Addr: l.peer, Carrier: l.carrier()}
	r.peer.Key, r.label = l.label.Name, l.label
	r.link, r.attempt, r.lent = l, rh.Attempt, lent
	r.isCancelled, r.replied, r.replying, r.pushed, r.replyLink, r.sending, r.copying, r.arrived = false, false, false, false, nil, false, false, false
	r.turn.Key = keyOf(h)
	r.ctx.begin(h.Timeout, r.turn.Key, trace.Name{ID: rh.Trace, Request: uint64(h.ID), Op: uint16(rh.Op)}, l.server.slow)
}

func (r *request) unref() {
	if r.refs.Add(-1) == 0 {
		r.s.recycle(r)
	}
}

// run calls the handler, and replies if the handler did not.
func (r *request) run(h transport.Handler) {
	defer r.unref()
	defer r.ctx.end()
	defer func() {
		p := recover()
		if p != nil {
			r.s.t.stats.panics.Add(1)
			r.s.t.cfg.Log.Error("transport: handler panicked", "op", r.op, "peer", r.peer.Addr, "trace", r.ctx.parts.ID(), "panic", p, "stack", string(debug.Stack()))
		}
		r.mu.Lock()
		silent := !r.replied
		r.mu.Unlock()
		if silent {
			if p == nil {
				r.s.t.cfg.Log.Error("transport: handler did not reply", "op", r.op, "peer", r.peer.Addr, "trace", r.ctx.parts.ID())
			}
			_ = r.Reply(wire.StatusInternal, nil, nil, 0)
		}
	}()
	if r.s.t.bars(r.label) {
		r.turnAway()
		return
	}
	if s, n := r.s, r.srcLen+r.dstLen; n > 0 {
		defer s.demand.end(r.op, n)
		if s.demand.begin(r.op, n) {
			s.t.credits.announce(s.t.credits.raise(s))
		}
	}
	h.ServeRPC(&r.ctx, r)
}

// supersede drops the channel's reference to r, because the client has sent its next request.
// It reports whether that was the last reference. s.mu is held.
func (r *request) supersede() bool {
	r.mu.Lock()
	replied := r.replied
	if replied {
		r.arrived = true // the next request proves it, even if the link has not reported the send yet
	} else {
		r.isCancelled = true // the client ended the call without a reply
	}
	r.link = nil
	r.endCopy()
	r.mu.Unlock()
	if !replied {
		r.ctx.cancel(context.Canceled)
	}
	return r.refs.Add(-1) == 0
}

// cancelled handles a CANCEL, after which no reply or PULL is queued. It reports whether the server has stopped
// accessing the client's memory. If RDMA operations are still in flight, the CANCEL_ACK is sent on l when they finish.
func (r *request) cancelled(id wire.RequestID, l *link) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.id != id {
		return true
	}
	r.isCancelled = true
	r.endCopy()
	r.ctx.cancel(context.Canceled)
	if r.deviceOps > 0 {
		r.ackLink = l
	}
	return r.deviceOps == 0
}

// detach removes a broken link from the request. Pulls continue over the client's next link.
func (r *request) detach(l *link) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.link == l {
		r.link = nil
		r.endCopy()
	}
	for p := r.pulls; p != nil; p = p.next {
		if p.link == l && p.state == pullAsked {
			p.state = pullIdle
			pause.Signal(p.wake)
		}
	}
}

// resent handles a duplicate of the request that arrived over l. It reports true if the request must be executed again
// because its reply's payload is no longer available. Otherwise the caller must call sendReply.
func (r *request) resent(l *link, attempt uint16, lent wire.Lent) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if int16(attempt-r.attempt) <= 0 {
		return false // a late copy, from a link that the client has given up
	}
	if r.replied && r.pushed && !r.replying {
		return true
	}
	r.attempt, r.link, r.lent = attempt, l, lent
	for p := r.pulls; p != nil; p = p.next {
		if p.state == pullAsked {
			p.state = pullIdle
		}
		pause.Signal(p.wake)
	}
	return false
}

func (r *request) Op() wire.Op          { return r.op }
func (r *request) Header() []byte       { return r.body[:r.hdrLen:r.hdrLen] }
func (r *request) PayloadLen() int      { return r.srcLen }
func (r *request) CapLen() int          { return r.dstLen }
func (r *request) Peer() transport.Peer { return r.peer }

// HungUp implements transport.Hangup.
func (r *request) HungUp() <-chan struct{} {
	r.s.mu.Lock()
	defer r.s.mu.Unlock()
	return r.s.hungUp
}
