package link

import (
	"errors"

	"rfs/internal/base/zerocopy"
	"rfs/transport"
	"rfs/transport/wire"
)

var _ zerocopy.Conn = (*Conn)(nil)

// Expose allows calls to use parts of an application's buffer as their dst, and reports whether any link uses RDMA. It
// is meant for rfs's own client. Such a call fails if it is sent over a device that was added after Expose.
func (c *Conn) Expose(r *zerocopy.Region) (rdma bool, err error) {
	for i := range c.t.cfg.Streams {
		l := c.links[i].Load()
		if l == nil || l.dead.Load() {
			continue
		}
		if qp, ok := l.qp.(interface{ Expose(*zerocopy.Region) error }); ok {
			if err := qp.Expose(r); err != nil {
				return false, err
			}
			rdma = true
		}
	}
	return rdma, nil
}

// Strides reports whether all links that are up can carry a call whose dst is a zerocopy.Strided.
func (c *Conn) Strides() (can bool) {
	for i := range c.t.cfg.Streams {
		if l := c.links[i].Load(); l.takesCalls() {
			if can = zerocopy.Strides(l.qp); !can {
				break
			}
		}
	}
	return can
}

var errNoStrides = errors.New("the link cannot write payload to several places")

// A room is the memory for a reply's payload: n bytes, in runs of span.
type room struct {
	span   []byte
	stride zerocopy.Stride
	n      int
}

func roomOf(dst transport.Buf) (r room) {
	if s, ok := dst.(zerocopy.Strided); ok {
		r.span, r.stride, r.n = s.Runs()
		return r
	}
	r.span = bytesOf(dst)
	r.n = len(r.span)
	return r
}

func (r *room) hasGaps() bool { return r.stride.Gap > 0 }

// firstRun returns the memory for payload that a device does not place.
func (r *room) firstRun() []byte {
	if r.hasGaps() {
		return r.span[:min(int(r.stride.First), r.n)]
	}
	return r.span
}

// crc returns the checksum of the first n bytes of payload.
func (r *room) crc(n int) (crc uint32) {
	for at, n := range r.stride.Runs(n) {
		crc = wire.CRC(crc, r.span[at:at+n])
	}
	return crc
}

// A REQ without src has the stride of its dst in the fields for src. They are zero otherwise.
func encodeStride(s zerocopy.Stride) wire.Remote {
	return wire.Remote{Addr: uint64(s.First) | uint64(s.Run)<<32, Key: s.Gap}
}

// stride returns the stride of the client's dst, for a link with a queue pair. r.mu is held.
func (r *request) stride() zerocopy.Stride {
	if r.srcLen > 0 {
		return zerocopy.Stride{}
	}
	return zerocopy.Stride{First: uint32(r.lent.Src.Addr), Run: uint32(r.lent.Src.Addr >> 32), Gap: r.lent.Src.Key}
}
