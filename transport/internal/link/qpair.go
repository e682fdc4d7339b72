package link

import (
	"errors"
	"fmt"
	"io"
	"net"

	"rfs/transport/wire"
)

// errNoQPair is wrapped by each reason why a link has no queue pair.
var errNoQPair = errors.New("no RDMA")

// errAgain is wrapped by errors after which a retry of the set-up may succeed, with another queue pair, a smaller MTU
// or new keys.
var errAgain = errors.New("will try again at once")

// fullPacket is the largest payload of an RDMA packet, in bytes.
const fullPacket = 4096

// qpMode says whether a link is to get a queue pair.
type qpMode int

const (
	qpNever qpMode = iota
	qpMay          // try a queue pair, and fall back to the stream
	qpMust         // fail the set-up if no queue pair can be had
	qpRail         // like qpMust, on the stream's rail (rails.go)
)

func (t *Transport) qpMode(network string) qpMode {
	switch {
	case t.cfg.FabricOnly:
		return qpMust
	case t.cfg.Fabric == nil || t.security.Load().conf != nil || network == "unix":
		return qpNever
	}
	return qpMay
}

// qpFeature returns the feature bit of a HELLO or an ACK for queue pairs.
func qpFeature(have bool) uint64 {
	if have {
		return wire.FeatureQPair
	}
	return 0
}

// offerQPair performs the client's side of connecting the queue pairs (see Fabric). If they cannot be connected, it
// returns the reason in why, and the link falls back to the stream.
func (c *Conn) offerQPair(nc net.Conn, qp QPair, request string) (why, err error) {
	t := c.t
	if err := t.writeFrame(nc, wire.TypeQPair, (&wire.QPair{Offer: qp.Offer(), Text: request}).Append(nil)); err != nil {
		return nil, err
	}
	var q, ready wire.QPair
	if err := t.expect(nc, wire.TypeQPair, q.Parse); err != nil {
		return nil, err
	}
	if len(q.Offer) == 0 {
		return fmt.Errorf("the peer could not make a queue pair: %s", q.Text), nil
	}
	if request == askPorts {
		c.learnRails(nc, q.Text)
	}
	if why = qp.Connect(q.Offer); why != nil {
		ready.Text = why.Error()
	}
	return why, t.writeFrame(nc, wire.TypeQPair, ready.Append(nil))
}

// acceptQPair performs the server's side of connecting the queue pairs. If it returns neither a queue pair nor an
// error, the link falls back to the stream.
func (t *Transport) acceptQPair(nc net.Conn, stream int) (QPair, error) {
	var q, ready wire.QPair
	if err := t.expect(nc, wire.TypeQPair, q.Parse); err != nil {
		return nil, err
	}
	qp, why := t.serverQPair(nc, stream, &q)
	if why == nil {
		if why = qp.Connect(q.Offer); why != nil {
			why = errors.Join(why, qp.Close())
		}
	}
	if why != nil {
		t.cfg.Log.Debug("transport: could not make a queue pair for a client", "from", nc.RemoteAddr(), "err", why)
		return nil, t.writeFrame(nc, wire.TypeQPair, (&wire.QPair{Text: why.Error()}).Append(nil))
	}
	err := t.writeFrame(nc, wire.TypeQPair, (&wire.QPair{Offer: qp.Offer(), Text: t.railAnswer(nc, q.Text)}).Append(nil))
	if err == nil {
		err = t.expect(nc, wire.TypeQPair, ready.Parse)
	}
	if err == nil && ready.Text == "" {
		return qp, nil
	}
	return nil, errors.Join(err, qp.Close())
}

// serverQPair makes the server's end of a queue pair.
func (t *Transport) serverQPair(nc net.Conn, stream int, q *wire.QPair) (QPair, error) {
	local, err := t.serverPort(nc, q.Text)
	if err != nil {
		return nil, err
	}
	if f, ok := t.cfg.Fabric.(accepter); ok {
		return f.Accept(local, nc.RemoteAddr(), stream, q.Offer)
	}
	return t.cfg.Fabric.Open(local, nc.RemoteAddr(), stream, false)
}

// watchStream reads the stream beside a queue pair until it ends, and then fails the link.
func (l *link) watchStream() {
	for {
		var g wire.Goaway
		h, body, err := l.t.readFrame(l.nc)
		if err == nil && h.Type != wire.TypeGoaway {
			err = fmt.Errorf("%w: %v on the stream beside a queue pair", wire.ErrFrame, h.Type)
		}
		if err == nil {
			err = g.Parse(body)
		}
		if err != nil {
			l.fail(err)
			return
		}
		l.ep.goaway(l, g)
	}
}

// receiveMessage handles a message of the queue pair.
func (l *link) receiveMessage(msg []byte) error {
	l.rd.buf, l.rd.r, l.rd.w = msg, 0, len(msg)
	l.rd.reads.Add(1)
	return l.receiveFrame()
}

// endOfMessage is the reader of a queue pair's link: each message is in the buffer as a
// whole, so a frame that needs more bytes is malformed.
type endOfMessage struct{}

func (endOfMessage) Read([]byte) (int, error) {
	return 0, fmt.Errorf("%w: the message is shorter than its frame: %w", wire.ErrFrame, io.ErrUnexpectedEOF)
}

// post submits f to the queue pair. It reports false if the queue pair has failed.
func (l *link) post(f *frame) bool {
	w := &f.work
	w.Owner, w.Message, w.Payload, w.Remote = f, [3][]byte{f.msg, f.payload, f.tail}, nil, f.remote
	if f.placed {
		w.Message[1], w.Payload = nil, f.payload
	}
	f.link = l
	f.stamp(w.Message[1], f.tail)
	n := int64(wire.HeaderSize + int(f.hdr.Length) + len(w.Payload))
	if !l.qp.Post(w) {
		l.draining.Store(true) // or calls would pick l again and again until its reader has noticed
		return false
	}
	l.t.stats.framesOut.Add(1)
	l.t.stats.bytesOut.Add(n)
	return true
}

// Done implements WorkOwner.
func (f *frame) Done(_ *Work, err error) { f.link.notifyOwner(f, err) }

// describe returns the addresses and keys that a REQ carries so that the server's device can access the call's memory.
// k.mu is held.
func (k *call) describe(l *link) (lent wire.Lent, err error) {
	if len(k.src) > k.inline {
		if lent.Src, err = l.qp.Lend(k.src); err != nil {
			return lent, err
		}
		if lent.Checked = !k.ownCRC; lent.Checked {
			lent.SrcCRC = wire.CRC(0, k.src)
		}
	}
	if k.dst.n > 0 {
		lent.Dst, err = l.qp.Lend(k.dst.span)
	}
	if k.dst.hasGaps() {
		lent.Src = encodeStride(k.dst.stride)
	}
	return lent, err
}

// reachable returns an error if b must be moved by a device and is not registered with it.
func (r *request) reachable(b []byte) error {
	r.mu.Lock()
	l := r.link
	r.mu.Unlock()
	if l == nil || l.qp == nil || len(b) == 0 {
		return nil
	}
	if _, err := l.qp.Lend(b); err != nil {
		return fmt.Errorf("%v: %d bytes: %w", r.op, len(b), err)
	}
	return nil
}

// deviceDone records the end of one RDMA operation on the client's memory. After the last one it returns the link on
// which a CANCEL_ACK is due, if any. r.mu is held.
func (r *request) deviceDone() (ack *link) {
	r.deviceOps--
	if r.deviceOps == 0 {
		ack, r.ackLink = r.ackLink, nil
	}
	return ack
}

// layRead lays out the READ that fills p. r.mu is held.
func (r *request) layRead(p *pull) {
	p.work = Work{Payload: p.dst, Remote: wire.Remote{Addr: r.lent.Src.Addr + uint64(p.off), Key: r.lent.Src.Key}, Owner: p}
	p.checked, p.crc = r.lent.Checked && len(p.dst) == r.srcLen, r.lent.SrcCRC
	r.deviceOps++
}

// Done implements WorkOwner for a READ.
func (p *pull) Done(_ *Work, err error) {
	r := p.request
	r.mu.Lock()
	ack := r.deviceDone()
	id := r.id
	r.mu.Unlock()
	if err == nil && p.checked && wire.CRC(0, p.dst) != p.crc {
		err = fmt.Errorf("payload of %v read from the client: %w", r.op, wire.ErrCRC)
		p.link.fail(err)
	}
	r.endData(p, err)
	if ack != nil {
		ack.sendControl(wire.TypeCancelAck, id, queueOnly)
	}
}
