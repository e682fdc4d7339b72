package link

import (
	"cmp"
	"fmt"
	"io"
	"sync/atomic"

	"rfs/transport/wire"
)

// read receives frames until the link breaks.
func (l *link) read() error {
	for {
		if err := l.receiveFrame(); err != nil {
			return err
		}
	}
}

// receiveFrame receives one frame. The link handles pings and GOAWAY by itself; its
// endpoint handles the others.
func (l *link) receiveFrame() error {
	h := &l.hdr
	b, err := l.rd.message(wire.HeaderSize)
	if err != nil {
		return err
	}
	if err := h.Parse(b); err != nil {
		return err
	}
	l.t.stats.framesIn.Add(1)
	l.t.stats.bytesIn.Add(wire.HeaderSize + int64(h.Length))
	l.t.sawEpoch(h.MapEpoch)
	if l.server != nil && h.Type != wire.TypePong && l.rest.agreed.Load() { // a PONG may answer a PING from before the rest
		l.rest.agreed.Store(false)
	}
	switch h.Type {
	case wire.TypePing, wire.TypePong:
		if _, err = l.body(h); err != nil {
			break
		}
		if h.Type == wire.TypePing {
			l.onPing(h)
		} else if h.Flags&flagRest != 0 && l.server == nil {
			l.onAgreed()
		} else if l.probing {
			l.probing = false
			close(l.confirmed)
		}
	case wire.TypeGoaway:
		var g wire.Goaway
		if err = l.parseBody(h, g.Parse); err == nil {
			l.ep.goaway(l, g)
		}
	default:
		err = l.ep.receive(l, h)
	}
	return err
}

// body reads and checks the whole body of a frame without payload. It is valid until the next read.
func (l *link) body(h *wire.FrameHeader) ([]byte, error) {
	if h.Length > readBuffer-wire.HeaderSize {
		return nil, fmt.Errorf("%w: %v with a body of %d bytes", wire.ErrFrame, h.Type, h.Length)
	}
	b, err := l.rd.message(int(h.Length))
	return b, cmp.Or(err, checkCRC(h, wire.CRC(0, b)))
}

// parseBody reads the body of a frame that has no payload, and passes it to parse.
func (l *link) parseBody(h *wire.FrameHeader, parse func([]byte) error) error {
	b, err := l.body(h)
	if err != nil {
		return err
	}
	return parse(b)
}

// checkCRC returns an error unless crc is that of the frame's body.
func checkCRC(h *wire.FrameHeader, crc uint32) error {
	if crc != h.BodyCRC {
		return fmt.Errorf("%v: %w", h.Type, wire.ErrCRC)
	}
	return nil
}

// payload reads the rest of a frame's body into dst and checks it. crc covers the part
// of the body that was read before. With FlagOwnCRC the body CRC ends there.
func (l *link) payload(h *wire.FrameHeader, crc uint32, dst []byte) error {
	own := h.Flags&wire.FlagOwnCRC != 0
	if own && crc != h.BodyCRC {
		return fmt.Errorf("%v: %w", h.Type, wire.ErrCRC)
	}
	crc, err := l.rd.readFull(dst, crc, !own)
	return cmp.Or(err, checkCRC(h, crc))
}

// discard reads and checks n bytes of payload whose request has ended.
func (l *link) discard(h *wire.FrameHeader, crc uint32, n int) error {
	own := h.Flags&wire.FlagOwnCRC != 0
	for n > 0 {
		b, err := l.rd.message(min(n, readBuffer/2))
		if err != nil {
			return err
		}
		if !own {
			crc = wire.CRC(crc, b)
		}
		n -= len(b)
	}
	return checkCRC(h, crc)
}

// reader reads messages into a small buffer, and payload straight to its destination.
type reader struct {
	nc    io.Reader
	buf   []byte
	r, w  int
	reads atomic.Uint64 // number of reads so far, from which the keepalive sees that the peer is alive
}

// message returns the next n bytes, which must fit the buffer. They are valid until the next call.
func (d *reader) message(n int) ([]byte, error) {
	if d.r == d.w {
		d.r, d.w = 0, 0
	}
	if len(d.buf)-d.r < n {
		d.w = copy(d.buf, d.buf[d.r:d.w])
		d.r = 0
	}
	for d.w-d.r < n {
		m, err := d.nc.Read(d.buf[d.w:])
		d.w += m
		d.reads.Add(1)
		if err != nil && d.w-d.r < n {
			return nil, err
		}
	}
	d.r += n
	return d.buf[d.r-n : d.r], nil
}

// readFull fills dst. It copies the bytes that are already buffered, and reads the rest directly into dst. If check is
// set, it updates crc after each read, while the bytes are still in the CPU cache.
func (d *reader) readFull(dst []byte, crc uint32, check bool) (uint32, error) {
	n := copy(dst, d.buf[d.r:d.w])
	d.r += n
	if check {
		crc = wire.CRC(crc, dst[:n])
	}
	for n < len(dst) {
		m, err := d.nc.Read(dst[n:])
		d.reads.Add(1)
		if check {
			crc = wire.CRC(crc, dst[n:n+m])
		}
		n += m
		if err != nil && n < len(dst) {
			return crc, err
		}
	}
	return crc, nil
}
