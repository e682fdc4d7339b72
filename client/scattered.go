package client

import (
	"context"
	"fmt"

	"rfs"
	"rfs/transport/wire"
)

// A program that stores small numbers through a shared mapping changes thousands of short runs of bytes in a page, and other clients
// may own the bytes between them. Such runs travel as one segment with a mask (rfs.Segment.Mask):
//
//	dirty     . x . . x x . . . x .
//	segment     x 0 0 x x 0 0 0 x
//	mask        1 0 0 1 1 0 0 0 1

const (
	// A shard with more than fewRuns runs of dirty bytes is scattered.
	fewRuns = 8
	// Runs of up to shortRun bytes share a segment if no more bytes than that lie between them. So a page makes 16 segments at most.
	shortRun = 512
	// maskedMax bounds a segment with a mask, in bytes.
	maskedMax = partialMax / 4
)

// scattered reports whether masks may save segments. The bytes of a buffer that was passed may go to a GATHER, which has no masks.
func (b *stripeBuf) scattered() bool {
	for i := range b.shards {
		if len(b.shards[i].dirty) > fewRuns {
			return !b.passed
		}
	}
	return false
}

// gatherScattered is gather with masks.
func (w *version) gatherScattered(ctx context.Context, b *stripeBuf, at *cursor) (more bool, err error) {
	total := uint32(0)
	for at.shard < len(b.shards) && len(w.segs)+2 <= segmentsMax {
		x, masked := nextRuns(b.shards[at.shard].dirty, at.off)
		if x.len() == 0 {
			*at = cursor{shard: at.shard + 1}
			continue
		}
		g := wire.Segment{Shard: uint8(at.shard), Off: x.off, Len: x.len()}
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
	buf, err := w.ino.fs.sendMem.Get(ctx, int(total))
	if err != nil {
		return true, fmt.Errorf("memory for %d segments: %w", len(w.segs), err)
	}
	w.bufs = append(w.bufs, buf)
	b.readMasked(buf.Bytes()[:total], w.segs)
	w.overlay(view{buf, 0, int(total)})
	return true, nil
}

// nextRuns returns the range of the next segment from off on, and whether it has several runs. It is empty if nothing is left.
func nextRuns(dirty extents, off uint32) (x extent, several bool) {
	runs := dirty[dirty.find(off+1):]
	if len(runs) == 0 {
		return x, false
	}
	x = extent{max(off, runs[0].off), runs[0].end}
	if x.len() > shortRun {
		return x, false
	}
	for _, r := range runs[1:] {
		if r.len() > shortRun || r.off-x.end > shortRun || r.end-x.off > maskedMax {
			break
		}
		x.end, several = r.end, true
	}
	return x, several
}

// readMasked fills p with the payload of segs. Bytes that are not dirty are zeros in it.
func (b *stripeBuf) readMasked(p []byte, segs []wire.Segment) {
	clear(p)
	for i, g := range segs {
		s := &b.shards[g.Shard]
		switch {
		case g.Mask: // it was filled with its segment
		case i+1 == len(segs) || !segs[i+1].Mask:
			s.read(p[:g.Len], g.Off)
		default:
			mask := p[g.Len:]
			for _, x := range s.dirty[s.dirty.find(g.Off+1):s.dirty.find(g.End()+1)] {
				from, to := max(x.off, g.Off)-g.Off, x.end-g.Off
				s.read(p[from:to], g.Off+from)
				for bit := from; bit < to; bit++ {
					mask[bit/8] |= 1 << (bit % 8)
				}
			}
		}
		p = p[g.Len:]
	}
}
