package link

import (
	"errors"
	"fmt"

	"rfs/internal/base/pause"
	"rfs/transport"
	"rfs/transport/wire"
)

var errTwice = errors.New("transport: Reply called twice")

// Reply sends the reply. See transport.Request. A reply without payload succeeds even if the link is down, because it
// is kept and delivered when the client resends the request.
func (r *request) Reply(st wire.Status, hdr []byte, push transport.Buf, n int) error {
	if n > 0 {
		return r.reply(st, hdr, push, n, blockWrite)
	}
	return r.reply(st, hdr, push, n, tryWrite)
}

func (r *request) reply(st wire.Status, hdr []byte, push transport.Buf, n int, mode sendMode) error {
	b := bytesOf(push)
	if n < 0 || n > len(b) || n > r.dstLen || len(hdr) > transport.MaxHeader {
		return fmt.Errorf("%v: reply with a header of %d bytes (at most %d), %d bytes of %d pushed into %d", r.op, len(hdr), transport.MaxHeader, n, len(b), r.dstLen)
	}
	if err := r.reachable(b[:n]); err != nil {
		return err
	}
	r.ctx.parts.End()
	r.mu.Lock()
	if r.replied {
		r.mu.Unlock()
		return fmt.Errorf("%v: %w", r.op, errTwice)
	}
	r.respFrame.msg = append(r.respFrame.msg[:0], make([]byte, wire.HeaderSize+wire.RespHeaderSize)...)
	r.respFrame.msg = append(r.respFrame.msg, hdr...)
	r.push = b[:n]
	r.respFrame.hdr = r.s.t.header(wire.TypeResp, r.id)
	r.respFrame.hdr.Status = st
	r.replied, r.pushed, r.replying = true, n > 0, n > 0
	r.mu.Unlock()
	r.sendReply(mode)
	if n == 0 {
		return nil
	}
	return r.awaitPush()
}

// awaitPush waits until no link and no client reads the pushed payload.
func (r *request) awaitPush() error {
	for {
		r.mu.Lock()
		if !r.sending && !r.copying && (r.link == nil || r.link == r.replyLink || r.isCancelled) {
			r.replying = false
			r.respFrame.payload, r.push, r.mark = nil, nil, mark{}
			lost := !r.arrived && (r.link == nil || r.isCancelled)
			r.mu.Unlock()
			if lost {
				return fmt.Errorf("%v: reply not sent: %w", r.op, transport.ErrBroken)
			}
			return nil
		}
		r.mu.Unlock()
		<-r.wake
	}
}

// sendReply queues the reply on the client's link, if it is not there yet.
func (r *request) sendReply(mode sendMode) {
	for {
		r.mu.Lock()
		l := r.link
		if !r.replied || r.sending || r.isCancelled || l == nil || l == r.replyLink || r.pushed && !r.replying {
			pause.Signal(r.wake)
			r.mu.Unlock()
			return
		}
		r.replyLink, r.sending, r.copying = l, true, false
		r.layReply(l)
		r.refs.Add(1)
		r.mu.Unlock()
		if l.send(&r.respFrame, mode) {
			return
		}
		r.reclaimReply(errHangup)
		r.unref()
	}
}

// layReply encodes the reply for link l. A short payload travels in the frame. A long one is written to the client's
// memory by the device if l has a queue pair, and may be copied from this process by a client on the same host. r.mu
// is held.
func (r *request) layReply(l *link) {
	f := &r.respFrame
	n := len(r.push)
	f.payload, f.hdr.Flags = r.push, 0
	if n > 0 && r.s.t.cfg.OwnCRC(r.op) {
		f.hdr.Flags = wire.FlagOwnCRC
	}
	rh := wire.RespHeader{HeaderLen: uint32(len(f.msg) - wire.HeaderSize - wire.RespHeaderSize), PushedLen: uint32(n)}
	stride := r.stride()
	f.placed = l.qp != nil && (n > transport.MaxInline || len(f.msg)+n > transport.MaxMessage || stride.Gap > 0 && n > int(stride.First))
	if f.placed {
		rh.PushedLen, rh.PlacedLen, f.remote, f.work.Stride = 0, uint32(n), r.lent.Dst, stride
		if f.hdr.Flags&wire.FlagOwnCRC == 0 {
			rh.PlacedCRC = wire.CRC(0, f.payload)
		}
		r.deviceOps++
	} else if r.lent.Takes && n >= longPayload {
		rh.PushedLen = wire.LentSize
		r.offerCopy()
	}
	rh.Put(f.msg[wire.HeaderSize:])
}

// reclaimReply records that the link has finished with respFrame.
func (r *request) reclaimReply(err error) {
	r.mu.Lock()
	r.sending = false
	if err != nil {
		r.copying = false
		if r.link == r.replyLink {
			r.link = nil
		}
	}
	ack, id := (*link)(nil), r.id
	if r.respFrame.placed {
		ack = r.deviceDone()
	}
	r.mu.Unlock()
	if ack != nil {
		ack.sendControl(wire.TypeCancelAck, id, queueOnly)
	}
}

// written implements frameOwner.
func (r *request) written(_ *frame, err error) {
	r.reclaimReply(err)
	r.sendReply(queueOnly) // the client may wait on another link by now
	r.unref()
}
