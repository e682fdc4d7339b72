package stripeio

import (
	"context"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/work"
	"rfs/internal/base/crc"
	"rfs/internal/base/zerocopy"
	"rfs/transport"
	"rfs/transport/wire"
)

// An in-place read lets the targets write directly into a program's buffer. The cells of a shard are not adjacent
// there, so each cell needs its own READ.
//
// The program can change the buffer at any time, so a wrong checksum there proves nothing. After any problem,
// including a slow or missing target, the client waits for all READs and reads the whole range again through the
// arena. Only that second read blames a target, rebuilds or repairs. Targets check each block before they send it, so
// the buffer never gets bytes of another file.

// A cellRead is the READ of all or part of a cell. It implements transport.Buf without a refcount, because the region
// outlives the call.
type cellRead struct {
	shard    uint8
	off      uint32 // offset in the shard
	dst      []byte
	expected bool // the target must have some of these bytes
	hdr, rep []byte
}

func (c *cellRead) Bytes() []byte { return c.dst }
func (*cellRead) Retain()         {}
func (*cellRead) Release()        {}

var _ transport.Buf = (*cellRead)(nil)

// inPlaceRead is the part of a Fetch that reads in place.
type inPlaceRead struct {
	cells  []cellRead
	open   sync.WaitGroup
	failed atomic.Bool
}

// ReadsInPlace reports whether RDMA is likely to carry a read of n bytes at off to the region.
func (o *Object) ReadsInPlace(to *zerocopy.Region, off int64, n int) bool {
	return o.fitsInPlace(to, off, n) && !o.ts.noRDMA.Load()
}

// fitsInPlace reports whether a range can be read in place. It must be at least a cell long, and block-aligned because
// checksums cover whole blocks.
func (o *Object) fitsInPlace(to *zerocopy.Region, off int64, n int) bool {
	return to.Usable() && n >= int(o.Layout.Cell) && off%rfs.BlockSize == 0 && n%rfs.BlockSize == 0
}

// readInPlace tries to read directly into p, which lies in the region, and reports whether it succeeded. After a
// failure, p may be partly overwritten with bytes of that range.
func (o *Object) readInPlace(ctx context.Context, stripe uint32, in int64, p []byte, must Expected, to *zerocopy.Region) bool {
	r, need := o.newFetch(stripe, in, len(p))
	defer r.Free()
	// This read needs no memory, but the budget also limits the queues at the targets.
	if work.Acquire(ctx, r.budget, need) != nil {
		return false
	}
	r.reserved = need
	if r.remap(ctx) != nil {
		return false
	}
	ctx, w := r.ts.watch(ctx, r.detour(), r.targetsOf(pieceIdle)...)
	defer w.end()
	r.cut(in, p, must)
	rdma, shards := r.expose(ctx, to)
	if shards == 0 || !rdma && len(r.cells) > shards { // on a socket one more READ costs more than the copy
		return false
	}
	r.countFetched()
	r.failed.Store(false)
	for i := range r.cells[1:] {
		r.open.Add(1)
		r.ts.work.Start(func() {
			defer r.open.Done()
			r.readCell(ctx, &r.cells[i+1], to)
		})
	}
	r.readCell(ctx, &r.cells[0], to)
	r.open.Wait()
	return !r.failed.Load()
}

// cut splits p into one READ for each cell.
func (r *Fetch) cut(in int64, p []byte, must Expected) {
	r.cells = r.cells[:0]
	stripebuf.EachPiece(r.obj.Layout, in, len(p), func(shard uint8, off uint32, at, n int) {
		if len(r.cells) == cap(r.cells) {
			r.cells = append(r.cells, cellRead{})[:len(r.cells)]
		}
		r.cells = r.cells[:len(r.cells)+1]
		c := &r.cells[len(r.cells)-1] // reuse the element's header buffers
		c.shard, c.off, c.dst, c.expected = shard, off, p[at:at+n], in+int64(at) < must.End
	})
}

// expose makes the region known to the connections of the fetch's targets, and reports whether RDMA carries one of
// them. It returns the number of these targets, or 0 if one of them cannot write to the region now.
func (r *Fetch) expose(ctx context.Context, to *zerocopy.Region) (rdma bool, shards int) {
	for i := range r.pieces {
		if r.pieces[i].state != pieceIdle {
			continue
		}
		if !r.m.Readable(r.slot, i) || r.slow.Has(uint8(i)) {
			return false, 0
		}
		conn, err := r.ts.conn(ctx, r.slot.Members[i])
		if err != nil {
			return false, 0
		}
		shards++
		if c, ok := conn.(zerocopy.Conn); ok {
			placed, err := c.Expose(to)
			if err != nil {
				r.ts.refusedRegion.Do(func() { r.ts.log.Warn("reads of a program are copied from the arena", "err", err) })
				to.Fail()
				return false, 0
			}
			rdma = rdma || placed
		}
	}
	r.ts.noRDMA.Store(!rdma)
	return rdma, shards
}

// readCell reads a cell, and verifies its checksums in place.
func (r *Fetch) readCell(ctx context.Context, c *cellRead, to *zerocopy.Region) {
	n := uint32(len(c.dst))
	c.hdr = wire.AppendRead(c.hdr[:0], &wire.Read{Common: r.common(c.shard), Off: c.off, N: n})
	rep, err := r.ts.read(ctx, r.slot.Members[c.shard], c.hdr, c, c.rep)
	c.rep = rep.Header
	if err != nil || rep.Status != wire.StatusOK {
		r.failed.Store(true)
		return
	}
	r.earn()
	reply, _, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil || c.expected && (reply.Tag.IsZero() || reply.Length < c.off+n) {
		r.failed.Store(true)
		return
	}
	if _, bad := crc.Of(r.obj.ID, r.stripe, c.shard).Mismatch(c.off, c.dst[:rep.Pushed], crcs.Len(), crcs.At); bad {
		if !r.failed.Swap(true) {
			to.Fail()
		}
		return
	}
	clear(c.dst[rep.Pushed:])
}
