package stripeio

import (
	"context"
	"slices"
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
// there, so a READ asks for a zerocopy.Stride. Without a link that can carry one, each cell needs its own READ.
//
// The program can change the buffer at any time, so a wrong checksum there proves nothing. After any problem,
// including a slow or missing target, the client waits for all READs and reads the whole range again through the
// arena. Only that second read blames a target, or rebuilds. Targets check each block before they send it, so
// the buffer never gets bytes of another file.

// A cellRead is the READ of consecutive cells of a shard, of which the first and the last may be partial. It implements
// transport.Buf without a refcount, because the region outlives the call.
type cellRead struct {
	shard    uint8
	off, n   uint32 // offset and length in the shard
	expected uint32 // the shard must be at least so long
	cells    int
	span     []byte // from the first byte to the last, with the cells of other shards
	stride   zerocopy.Stride
	hdr, rep []byte
}

func (c *cellRead) Bytes() []byte                        { return c.span[:c.stride.First] }
func (c *cellRead) Runs() ([]byte, zerocopy.Stride, int) { return c.span, c.stride, int(c.n) }
func (*cellRead) Retain()                                {}
func (*cellRead) Release()                               {}

var (
	_ transport.Buf    = (*cellRead)(nil)
	_ zerocopy.Strided = (*cellRead)(nil)
)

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
	rdma, shards, strided := r.expose(ctx, to)
	if r.cut(in, p, must, strided); shards == 0 || !rdma && len(r.cells) > shards { // on a socket one more READ costs more than the copy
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

// cut splits p into READs: of up to zerocopy.MaxRuns cells for the strided shards, and of one cell for the others.
func (r *Fetch) cut(in int64, p []byte, must Expected, strided rfs.ShardSet) {
	l := r.obj.Layout
	gap := uint32(l.K-1) * l.Cell
	r.cells = r.cells[:0]
	stripebuf.EachPiece(l, in, len(p), func(shard uint8, off uint32, at, n int) {
		pc := &r.pieces[shard]
		if off == pc.off || !strided.Has(shard) || r.cells[pc.cellRead].cells == zerocopy.MaxRuns {
			pc.cellRead = len(r.cells)
			r.cells = slices.Grow(r.cells, 1)[:pc.cellRead+1]
			c := &r.cells[pc.cellRead] // reuse the element's header buffers
			*c = cellRead{shard: shard, off: off, span: p[at:at], stride: zerocopy.Stride{First: uint32(n)}, hdr: c.hdr, rep: c.rep}
		}
		c := &r.cells[pc.cellRead]
		if c.cells > 0 {
			c.stride.Run, c.stride.Gap = l.Cell, gap
		}
		c.span, c.n, c.cells = c.span[:len(c.span)+int(c.stride.Gap)+n], c.n+uint32(n), c.cells+1
		if in+int64(at) < must.End {
			c.expected = c.off + c.n
		}
	})
}

// expose makes the region known to the connections of the fetch's targets, and reports whether RDMA carries one of
// them. It returns the number of these targets, or 0 if one of them cannot write to the region now. strided
// has the shards whose connections carry strides.
func (r *Fetch) expose(ctx context.Context, to *zerocopy.Region) (rdma bool, shards int, strided rfs.ShardSet) {
	for i := range r.pieces {
		if r.pieces[i].state != pieceIdle {
			continue
		}
		if !r.m.Readable(r.slot, i) || r.slow.Has(uint8(i)) {
			return false, 0, strided
		}
		conn, err := r.ts.conn(ctx, r.slot.Members[i])
		if err != nil {
			return false, 0, strided
		}
		shards++
		if c, ok := conn.(zerocopy.Conn); ok {
			placed, err := c.Expose(to)
			if err != nil {
				r.ts.refusedRegion.Do(func() { r.ts.log.Warn("reads of a program are copied from the arena", "err", err) })
				to.Fail()
				return false, 0, strided
			}
			if rdma = rdma || placed; zerocopy.Strides(conn) {
				strided.Add(uint8(i))
			}
		}
	}
	r.ts.noRDMA.Store(!rdma)
	return rdma, shards, strided
}

// readCell reads cells, and verifies their checksums in place.
func (r *Fetch) readCell(ctx context.Context, c *cellRead, to *zerocopy.Region) {
	c.hdr = wire.AppendRead(c.hdr[:0], &wire.Read{Common: r.common(c.shard), Off: c.off, N: c.n})
	rep, err := r.ts.readAs(ctx, sizeClass(c.n), r.slot.Members[c.shard], c.hdr, c, c.rep)
	c.rep = rep.Header
	if err != nil || rep.Status != wire.StatusOK {
		r.failed.Store(true)
		return
	}
	r.earn()
	reply, _, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil || c.expected > 0 && (reply.Tag.IsZero() || reply.Length < c.expected) {
		r.failed.Store(true)
		return
	}
	if !c.verify(crc.Of(r.obj.ID, r.stripe, c.shard), rep.Pushed, crcs) && !r.failed.Swap(true) {
		to.Fail()
	}
}

// verify reports whether the pushed bytes match their checksums, and zeroes the rest of the cells.
func (c *cellRead) verify(name crc.Shard, pushed int, crcs wire.CRCs) bool {
	done := 0
	for at, n := range c.stride.Runs(int(c.n)) {
		run, first := c.span[at:at+n], done/rfs.BlockSize
		got := min(max(pushed-done, 0), n)
		sum := func(i int) uint32 { return crcs.At(first + i) }
		if _, bad := name.Mismatch(c.off+uint32(done), run[:got], crcs.Len()-first, sum); bad {
			return false
		}
		clear(run[got:])
		done += n
	}
	return true
}
