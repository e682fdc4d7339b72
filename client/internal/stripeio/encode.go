package stripeio

import (
	"context"
	"fmt"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/erasure"
	"rfs/internal/base/crc"
	"rfs/transport/wire"
)

// encode makes w the Full version of the bytes in b, with zeros in the gaps. It computes parity
// and checksums in one pass over the bytes, erasure.Piece at a time.
func (w *version) encode(ctx context.Context, b *stripebuf.Buffer, all bool) error {
	l := w.obj.Layout
	code, err := erasure.New(int(l.K), int(l.M))
	if err != nil {
		return err
	}
	k, longest := int(l.K), b.Longest()
	w.shards = w.shards[:0]
	for i := range b.Shards {
		s := &b.Shards[i]
		n := s.Dirty.End()
		w.parts[i].length = n
		w.shards = append(w.shards, nil)
		if n > 0 {
			s.Dirty.Gaps(n, func(off, end uint32) { clear(s.Bytes(off, end)) })
			buf, _ := s.InPlace(0, n)
			w.parts[i].view = view{buf, 0, int(n)}
			w.shards[i] = s.Bytes(0, n)
		}
		if n > 0 || all {
			w.w.Add(uint8(i))
		}
	}
	for i := k; i < l.Width(); i++ {
		buf, err := w.memory(ctx, int(longest))
		if err != nil {
			return fmt.Errorf("memory for parity: %w", err)
		}
		w.bufs = append(w.bufs, buf)
		w.shards = append(w.shards, buf.Bytes())
		w.parts[i].length = longest
		w.parts[i].view = view{buf, 0, int(longest)}
		w.w.Add(uint8(i))
	}
	w.makeCRCs()
	return w.encodePieces(code, int(longest))
}

// makeCRCs allocates the checksums of each part's blocks.
func (w *version) makeCRCs() {
	total := 0
	for i := range w.parts {
		total += rfs.Blocks(0, w.parts[i].length)
	}
	if cap(w.crcs) < total {
		w.crcs = make([]uint32, total)
	}
	w.crcs = w.crcs[:total]
	rest := w.crcs
	for i := range w.parts {
		n := rfs.Blocks(0, w.parts[i].length)
		w.parts[i].crcs, rest = rest[:n:n], rest[n:]
	}
}

func (w *version) encodePieces(code *erasure.Code, longest int) error {
	k := code.K()
	for at := 0; at < longest; at += erasure.Piece {
		w.pieces = w.pieces[:0]
		for _, s := range w.shards {
			w.pieces = append(w.pieces, s[min(at, len(s)):min(at+erasure.Piece, len(s))])
		}
		w.sumPieces(at, 0, k) // first, because it fetches the data from memory faster than Encode does
		if err := code.Encode(w.pieces[:k], w.pieces[k:]); err != nil {
			return err
		}
		w.sumPieces(at, k, len(w.pieces))
	}
	return nil
}

// sumPieces computes the checksums of w.pieces[from:to], which begin at that offset of their shards.
func (w *version) sumPieces(at, from, to int) {
	first := uint32(at / rfs.BlockSize)
	for i := from; i < to; i++ {
		if p := w.pieces[i]; len(p) > 0 {
			crc.Of(w.obj.ID, w.stripe, uint8(i)).Blocks(w.parts[i].crcs[first:], first, p)
		}
	}
}

// partialMax and segmentsMax bound a Partial version, in bytes and segments: its header
// must fit a message, and its payload one buffer.
const (
	partialMax  = 1 << 20
	segmentsMax = 200
)

// A cursor is the position up to which nextPartial has consumed the dirty bytes of a stripe.
type cursor struct {
	shard int
	off   uint32
}

// hasMore reports whether b has dirty bytes beyond at.
func (at cursor) hasMore(b *stripebuf.Buffer) bool {
	for ; at.shard < len(b.Shards); at = (cursor{shard: at.shard + 1}) {
		if b.Shards[at.shard].Dirty.End() > at.off {
			return true
		}
	}
	return false
}

// nextPartial makes w the next Partial version, of the dirty bytes in b beyond at, and says
// whether there were any. It sends a single segment in place, and copies several into one buffer.
func (w *version) nextPartial(ctx context.Context, b *stripebuf.Buffer, at *cursor, masks bool) (more bool, err error) {
	w.reset()
	masks = masks && scattered(b) && w.ts.Map().Has(withMasks)
	most := segmentsMax
	if masks { // leave room for the last segment's mask
		most--
	}
	total := uint32(0)
	for at.shard < len(b.Shards) && len(w.segs) < most {
		x, masked := nextRuns(b.Shards[at.shard].Dirty, at.off, masks)
		if x.Len() == 0 {
			*at = cursor{shard: at.shard + 1}
			continue
		}
		g := wire.Segment{Shard: uint8(at.shard), Off: x.Off, Len: x.Len()}
		mask := rfs.MaskOf(g)
		if total == partialMax || masked && total+g.Len+mask.Len > partialMax {
			break
		}
		g.Len = min(g.Len, partialMax-total)
		w.segs, total, at.off = append(w.segs, g), total+g.Len, g.End()
		if masked {
			w.segs, total = append(w.segs, mask), total+mask.Len
		}
	}
	if total == 0 {
		return false, nil
	}
	return true, w.attachPayload(ctx, b, total)
}

// attachPayload fills in the parts of a Partial version from w.segs, with bytes of b: each
// data target gets its own segments, each parity target all of them.
func (w *version) attachPayload(ctx context.Context, b *stripebuf.Buffer, total uint32) error {
	if g := w.segs[0]; len(w.segs) == 1 {
		if buf, off := b.Shards[g.Shard].InPlace(g.Off, g.End()); buf != nil {
			w.overlay(view{buf, off, int(total)})
			return nil
		}
	}
	buf, err := w.memory(ctx, int(total))
	if err != nil {
		return fmt.Errorf("memory for %d segments: %w", len(w.segs), err)
	}
	w.bufs = append(w.bufs, buf)
	readSegments(b, buf.Bytes()[:total], w.segs)
	w.overlay(view{buf, 0, int(total)})
	return nil
}

// overlay fills in the parts of a Partial version from w.segs, which are sorted by shard. whole is the payload of the
// segments that are not Zero.
func (w *version) overlay(whole view) {
	k := int(w.obj.Layout.K)
	at := 0
	for i := 0; i < len(w.segs); {
		shard, from, firstCRC, start := w.segs[i].Shard, i, len(w.crcs), at
		name := crc.Of(w.obj.ID, w.stripe, shard)
		for ; i < len(w.segs) && w.segs[i].Shard == shard; i++ {
			g := w.segs[i]
			if g.Zero {
				continue
			}
			w.crcs = name.Append(w.crcs, g.Off, whole.Bytes()[at:at+int(g.Len)])
			at += int(g.Len)
		}
		w.w.Add(shard)
		w.parts[shard] = part{
			length: uint32(at - start),
			segs:   w.segs[from:i],
			view:   view{whole.Buf, whole.off + start, at - start},
		}
		w.ranges = append(w.ranges, [3]int{int(shard), firstCRC, len(w.crcs)})
	}
	for _, r := range w.ranges { // slice w.crcs only now, because append may have reallocated it
		w.parts[r[0]].crcs = w.crcs[r[1]:r[2]]
	}
	w.ranges = w.ranges[:0]
	for i := k; i < w.obj.Layout.Width(); i++ {
		w.w.Add(uint8(i))
		w.parts[i] = part{length: uint32(at), segs: w.segs, crcs: w.crcs, view: whole}
	}
}
