package link

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/base/zerocopy"
	"rfs/transport"
	"rfs/transport/wire"
)

// A call is the client's state of the request on one channel. It is reused for the channel's next request.
//
//	begin -> dispatch -> (link) -> beginReply, endReply -> wait returns
//	            ^           |
//	            +- detach --+   the link broke: the request is sent over another
//
// The caller's memory may be accessed as long as pending > 0, reading is set, or the call is on a link and has no
// reply. wait returns only when none of these holds.
type call struct {
	c  *Conn
	ch uint16

	wake chan struct{} // wakes wait

	mu       sync.Mutex
	active   bool
	id       wire.RequestID
	seq      uint64
	src      []byte
	dst      room
	inline   int  // bytes of src that travel in the request: all or none
	mark     mark // proves to a peer on this host that src is still lent (copy.go)
	deadline time.Time
	ownCRC   bool
	key      fair.Key
	op       wire.Op

	link    *link     // the link that carries the request; nil while the call waits for one
	sent    bool      // the request has been sent to the session identified by cookie
	cookie  uint64    // identifies the server's session
	lane    *lane     // of link, if the call is timed
	bound   time.Time // when a timed call got its link
	attempt uint16
	pending int // frames of this call that a link has yet to write

	reading    bool // a link's reader is writing a reply into dst
	replied    bool
	cancelling bool
	acked      bool // the server acknowledged the CANCEL, or need not: see abandon
	err        error
	reply      transport.Reply

	reqFrame, cancelFrame frame
	spareData             *frame // free list of DATA frames
}

func newCall(c *Conn, ch uint16) *call {
	k := &call{c: c, ch: ch, wake: make(chan struct{}, 1)}
	k.reqFrame.owner, k.cancelFrame.owner = k, k
	k.cancelFrame.msg = k.cancelFrame.small[:wire.HeaderSize]
	return k
}

// begin resets k and encodes a new request. The caller has exclusive use of the channel.
func (k *call) begin(ctx context.Context, key fair.Key, op wire.Op, hdr, src []byte, dst room, into []byte) {
	rh := wire.ReqHeader{Op: op, HeaderLen: uint32(len(hdr)), SrcLen: uint32(len(src)), DstLen: uint32(dst.n), Trace: transport.TraceID(ctx)}
	const fixed = wire.HeaderSize + wire.ReqHeaderSize
	inline := len(src) <= transport.MaxInline && fixed+len(hdr)+len(src)+wire.LentSize <= transport.MaxMessage
	if inline {
		rh.InlineLen = uint32(len(src))
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reqFrame.msg = append(k.reqFrame.msg[:0], make([]byte, fixed)...)
	rh.Put(k.reqFrame.msg[wire.HeaderSize:])
	k.reqFrame.msg = append(k.reqFrame.msg, hdr...)
	k.seq++
	k.id = wire.NewRequestID(k.ch, k.seq)
	k.inline, k.mark = int(rh.InlineLen), newMark(k.c.nonce, k.id)
	k.src, k.dst, k.ownCRC = src, dst, k.c.t.cfg.OwnCRC(op)
	k.key, k.op = key, op
	k.deadline, _ = ctx.Deadline()
	k.link, k.lane, k.sent, k.attempt = nil, nil, false, 0
	k.reading, k.replied, k.cancelling, k.acked, k.err = false, false, false, false, nil
	k.reply = transport.Reply{Header: into[:0]}
	k.active = true
	if isDone(k.c.closed) {
		k.err = k.c.err
	}
}

// waitsForLink reports whether the call needs a link and is ready for one. It is not ready while a broken link still
// holds its frame. k.mu is held.
func (k *call) waitsForLink() bool {
	return k.active && k.link == nil && k.pending == 0 && !k.replied && !k.cancelling && k.err == nil
}

// dispatch sends the call over a link, if it needs one and one is up.
func (k *call) dispatch(mode sendMode) {
	for l := k.chooseLink(); l != nil; l = k.chooseLink() {
		if l.use(); l.send(&k.reqFrame, mode) {
			return
		}
		k.mu.Lock()
		k.pending--
		if k.link == l {
			k.link = nil
		}
		k.mu.Unlock()
	}
}

// chooseLink binds the call to a link and returns the link. It returns nil if the call needs no link, if none is up,
// or if the call has failed.
func (k *call) chooseLink() (l *link) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.waitsForLink() {
		l = k.c.pickFor(k.ch, k.op, len(k.src)+k.dst.n)
	}
	switch {
	case l == nil:
	case k.sent && l.cookie != k.cookie:
		// The server no longer remembers this request. It may have been applied already, so resending it could apply
		// it twice.
		k.err = fmt.Errorf("%w: the peer was restarted; the request may have been applied", transport.ErrBroken)
	default:
		if k.err = k.bind(l); k.err == nil {
			return l
		}
		// The link may be younger than the caller's Expose, and its device may not know the memory.
		if first := k.c.links[0].Load(); first.takesCalls() && first.cookie == l.cookie && k.bind(first) == nil {
			k.err = nil
			return first
		}
	}
	pause.Signal(k.wake)
	return nil
}

// bind assigns the call to l, and adds the addresses of the lent memory to the request if the peer can use them. k.mu
// is held.
func (k *call) bind(l *link) error {
	k.reqFrame.payload, k.reqFrame.tail = k.src[:k.inline], nil
	lentLen := 0
	switch {
	case k.dst.hasGaps() && (len(k.src) > 0 || !zerocopy.Strides(l.qp)):
		return errNoStrides
	case l.qp != nil:
		lent, err := k.describe(l)
		if err != nil {
			return err
		}
		lentLen = wire.LentSize
		k.reqFrame.tail = k.reqFrame.small[:lentLen]
		lent.Put(k.reqFrame.tail)
	case l.unix && k.inline == 0 && (len(k.src) > 0 || k.dst.n >= longPayload):
		lent := wire.Lent{Takes: l.process.Load() != nil}
		if len(k.src) > 0 {
			lent.Src, lent.Dst = address(k.src), address(k.mark[:])
		}
		lentLen = wire.LentSize
		k.reqFrame.payload = k.reqFrame.small[:lentLen] // sent instead of an inline payload
		lent.Put(k.reqFrame.payload)
	}
	binary.LittleEndian.PutUint32(k.reqFrame.msg[wire.HeaderSize+28:], uint32(lentLen))
	k.link, k.sent, k.cookie = l, true, l.cookie
	if k.c.isTimed(k.op, len(k.src)+k.dst.n) {
		k.lane, k.bound = l.lane, time.Now()
	}
	k.attempt++
	k.pending++
	binary.LittleEndian.PutUint16(k.reqFrame.msg[wire.HeaderSize+2:], k.attempt)
	k.reqFrame.hdr = k.c.t.header(wire.TypeReq, k.id)
	putKey(&k.reqFrame.hdr, k.key)
	if !k.deadline.IsZero() {
		k.reqFrame.hdr.Timeout = uint32(min(max(time.Until(k.deadline).Milliseconds(), 1), 1<<32-1))
	}
	return nil
}

// detach takes the call off a link that broke, and reports whether it is to be sent again.
func (k *call) detach(l *link) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.link != l {
		return false
	}
	k.link = nil
	pause.Signal(k.wake)
	return k.waitsForLink()
}

// fail makes the call end with err as soon as no link is using it.
func (k *call) fail(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.active && k.err == nil {
		k.err = err
	}
	pause.Signal(k.wake)
}

// written implements frameOwner.
func (k *call) written(f *frame, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pending--
	if f != &k.reqFrame && f != &k.cancelFrame {
		f.payload = nil
		f.next, k.spareData = k.spareData, f
	}
	if k.pending == 0 && (k.replied || k.cancelling || k.err != nil) {
		pause.Signal(k.wake)
	}
}

// carries reports whether l carries the request id now. k.mu is held.
func (k *call) carries(id wire.RequestID, l *link) bool {
	return k.active && k.id == id && k.link == l
}

// beginReply copies the header of a reply and returns the memory for its payload. It
// reports false if the call no longer waits for this reply.
func (k *call) beginReply(id wire.RequestID, l *link, hdr []byte) (dst room, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.carries(id, l) || k.replied || k.acked {
		return room{}, false
	}
	k.reading = true
	k.reply.Header = append(k.reply.Header[:0], hdr...)
	return k.dst, true
}

// endReply finishes the read that beginReply started. If err is nil, the payload is in dst. Otherwise the call keeps
// waiting for a reply.
func (k *call) endReply(st wire.Status, pushed int, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reading = false
	if err == nil {
		k.replied = true
		k.reply.Status, k.reply.Pushed = st, pushed
	}
	pause.Signal(k.wake)
}

// sendData queues the range of src that a PULL asks for.
func (k *call) sendData(id wire.RequestID, l *link, r wire.Range) error {
	k.mu.Lock()
	if !k.carries(id, l) || k.replied || k.cancelling {
		k.mu.Unlock()
		return nil
	}
	if uint64(r.Off)+uint64(r.Len) > uint64(len(k.src)) {
		k.mu.Unlock()
		return fmt.Errorf("%w: PULL of %d bytes from %d of %d", wire.ErrFrame, r.Len, r.Off, len(k.src))
	}
	f := k.spareData
	if f != nil {
		k.spareData = f.next
	} else {
		f = &frame{owner: k}
		f.msg = f.small[:wire.HeaderSize+wire.RangeSize]
	}
	f.hdr = k.c.t.header(wire.TypeData, id)
	if k.ownCRC {
		f.hdr.Flags |= wire.FlagOwnCRC
	}
	r.Put(f.msg[wire.HeaderSize:])
	f.payload = k.src[r.Off : r.Off+r.Len]
	k.pending++
	k.mu.Unlock()
	if !l.send(f, queueOnly) {
		k.written(f, errHangup)
	}
	return nil
}

// cancelAcked handles a CANCEL_ACK: the server no longer touches the memory.
func (k *call) cancelAcked(id wire.RequestID, l *link) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.carries(id, l) && k.cancelling {
		k.acked = true
		pause.Signal(k.wake)
	}
}

// wait returns the reply, or an error, once nothing touches the caller's memory any more.
func (k *call) wait(ctx context.Context) (transport.Reply, error) {
	ended := ctx.Done()
	var overdue <-chan time.Time
	for {
		if r, done, err := k.result(ctx); done {
			return r, err
		}
		select {
		case <-k.wake:
		case <-ended:
			ended = nil
			timer := time.NewTimer(k.c.t.cfg.CancelWait)
			defer timer.Stop()
			overdue = timer.C
			k.cancel()
		case <-overdue:
			overdue = nil
			if !k.abandon() {
				k.tearDown()
			}
		}
	}
}

// result returns the call's outcome and frees the call for reuse. It reports false instead while the call is
// unfinished or the caller's memory may still be accessed.
func (k *call) result(ctx context.Context) (r transport.Reply, done bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	over := k.replied || k.acked || k.link == nil && (k.cancelling || k.err != nil)
	if !over || k.pending > 0 || k.reading {
		return r, false, nil
	}
	switch {
	case k.replied:
		r = k.reply
	case k.err != nil:
		err = k.err
	case k.acked:
		err = ctx.Err()
	default:
		err = fmt.Errorf("%w: no link: %w", transport.ErrBroken, ctx.Err())
	}
	k.active, k.link, k.mark = false, nil, mark{}
	k.src, k.dst, k.reply = nil, room{}, transport.Reply{}
	return r, true, err
}

// cancel asks the server to stop using the memory.
func (k *call) cancel() {
	k.c.t.stats.cancels.Add(1)
	k.mu.Lock()
	l := k.link
	if k.replied || k.err != nil {
		l = nil // the call ends when its last frames are written
	} else {
		k.cancelling = true
	}
	if l == nil {
		k.mu.Unlock()
		return
	}
	k.pending++
	k.cancelFrame.hdr = k.c.t.header(wire.TypeCancel, k.id)
	k.mu.Unlock()
	if !l.send(&k.cancelFrame, tryWrite) {
		k.written(&k.cancelFrame, errHangup)
	}
}

// abandon ends a cancelled call to a slow replica without its acknowledgement, and reports whether it could. Over TCP
// only this process touches the caller's memory, and it discards a late reply.
//
// If all clients of an overloaded leader closed their links instead, their handshakes would add to its load and keep
// the other replicas out. It would also take a client that has closed its last link for dead.
func (k *call) abandon() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !isForReplica(k.op) || k.link == nil || k.pending > 0 || k.reading || !k.link.isWorkingTCP() {
		return false
	}
	k.acked = true
	return true
}

func isForReplica(op wire.Op) bool {
	return op == wire.OpMeta || op == wire.OpEvents || op == wire.OpRaft
}

// tearDown is called when the peer has not acknowledged a CANCEL in time. It closes the link, which ends the peer's
// access to the caller's memory.
func (k *call) tearDown() {
	k.mu.Lock()
	l := k.link
	k.mu.Unlock()
	if l != nil {
		l.fail(fmt.Errorf("the peer did not acknowledge a CANCEL within %v", k.c.t.cfg.CancelWait))
		<-l.gone
	}
}
