package link

import (
	"rfs/internal/base/fair"
	"rfs/transport/wire"
)

// A frame is one message of the protocol on its way out. Its owner must not touch it
// between send and written.
type frame struct {
	next    *frame
	hdr     wire.FrameHeader
	msg     []byte // space for the header, then the body up to the payload
	payload []byte // lent by the owner
	tail    []byte // end of the body: the encoded wire.Lent, in a REQ on a queue pair
	owner   frameOwner
	small   [wire.HeaderSize + 32]byte // storage for a control frame's msg, or a REQ's tail

	// These fields are used only on a link with a queue pair.
	link   *link
	work   Work
	placed bool // payload goes to remote by RDMA WRITE, and is not part of the message
	remote wire.Remote
}

// A frameOwner is notified exactly once for each frame that a link accepted. After an error, all or part of the frame
// may still have reached the peer.
type frameOwner interface {
	written(f *frame, err error)
}

// putKey writes into a REQ for whom it is made. The job takes two fields that mean nothing else in a REQ.
func putKey(h *wire.FrameHeader, k fair.Key) {
	h.User, h.Credits, h.Status = k.User, uint16(k.Job), wire.Status(k.Job>>16)
}

func keyOf(h *wire.FrameHeader) fair.Key {
	return fair.Key{User: h.User, Job: uint32(h.Credits) | uint32(h.Status)<<16}
}

// stamp fills in the header of f. The body is msg, payload and tail.
func (f *frame) stamp(payload, tail []byte) {
	crc := wire.CRC(0, f.msg[wire.HeaderSize:])
	if f.hdr.Flags&wire.FlagOwnCRC == 0 {
		crc = wire.CRC(crc, payload)
	}
	f.hdr.BodyCRC = wire.CRC(crc, tail)
	f.hdr.Length = uint32(len(f.msg) - wire.HeaderSize + len(payload) + len(tail))
	f.hdr.Put(f.msg)
}

// notifyOwner tells f's owner the outcome of the write, and returns the next frame in the list. A control frame has no
// owner, and is recycled.
func (l *link) notifyOwner(f *frame, err error) *frame {
	next := f.next
	f.next = nil
	if f.owner != nil {
		f.owner.written(f, err)
		return next
	}
	if len(f.msg) > len(f.small) {
		return next // an idle link would keep its long body
	}
	l.mu.Lock()
	f.next, l.spareControl = l.spareControl, f
	l.mu.Unlock()
	return next
}

// newControl returns a control frame that the link recycles after sending. The caller fills in its body of n bytes, at
// most 32.
func (l *link) newControl(typ wire.Type, id wire.RequestID, n int) *frame {
	l.mu.Lock()
	f := l.spareControl
	if f != nil {
		l.spareControl = f.next
	}
	l.mu.Unlock()
	if f == nil {
		f = &frame{}
	}
	f.hdr = l.t.header(typ, id)
	f.msg = f.small[:wire.HeaderSize+n]
	return f
}

// sendControl sends a frame without a body.
func (l *link) sendControl(typ wire.Type, id wire.RequestID, mode sendMode) {
	l.send(l.newControl(typ, id, 0), mode)
}

// sendPadded sends a frame with a body of n zeros, whose only purpose is its length.
func (l *link) sendPadded(typ wire.Type, n int) {
	if n == 0 {
		l.sendControl(typ, 0, queueOnly)
		return
	}
	l.send(&frame{hdr: l.t.header(typ, 0), msg: make([]byte, wire.HeaderSize+n)}, queueOnly)
}

func (l *link) sendRange(typ wire.Type, id wire.RequestID, r wire.Range, mode sendMode) {
	f := l.newControl(typ, id, wire.RangeSize)
	r.Put(f.msg[wire.HeaderSize:])
	l.send(f, mode)
}

func (l *link) sendGrant(g wire.Grant) {
	f := l.newControl(wire.TypeCredit, 0, wire.GrantSize)
	f.hdr.Credits = uint16(g.Messages)
	g.Put(f.msg[wire.HeaderSize:])
	l.send(f, queueOnly)
}

func (l *link) sendGoaway(reason wire.Reason, text string) {
	if l.qp != nil { // the stream stays up when a queue pair ends, so the peer still reads this
		l.t.sendGoaway(l.nc, &refusal{reason, text})
		return
	}
	g := wire.Goaway{Major: wire.Major, Minor: wire.Minor, Reason: reason, Text: text}
	l.send(&frame{hdr: l.t.header(wire.TypeGoaway, 0), msg: g.Append(make([]byte, wire.HeaderSize))}, tryWrite)
}
