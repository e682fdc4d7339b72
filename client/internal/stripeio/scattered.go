package stripeio

import (
	"rfs/client/internal/stripebuf"
	"rfs/transport/wire"
)

// A program that stores small numbers through a shared mapping changes thousands of short runs of bytes in a page, and
// other clients may own the bytes between them. Such runs travel as one segment with a mask (rfs.Segment.Mask):
//
//	dirty     . x . . x x . . . x .
//	segment     x 0 0 x x 0 0 0 x
//	mask        1 0 0 1 1 0 0 0 1

const (
	// A shard with more than fewRuns runs of dirty bytes is scattered.
	fewRuns = 8
	// Runs of up to shortRun bytes share a segment if they are at most shortRun bytes apart. So a page needs at most
	// 16 segments.
	shortRun = 512
	// maskedMax is the maximum size of a masked segment, in bytes.
	maskedMax = partialMax / 4
)

// scattered reports whether masks may save segments.
func scattered(b *stripebuf.Buffer) bool {
	for i := range b.Shards {
		if len(b.Shards[i].Dirty) > fewRuns {
			return true
		}
	}
	return false
}

// nextRuns returns the range of the next segment at or after off, or an empty range if nothing is left. several says
// that the segment spans several runs, and so needs a mask.
func nextRuns(dirty stripebuf.Extents[uint32], off uint32, masks bool) (x stripebuf.Extent[uint32], several bool) {
	runs := dirty[dirty.Find(off+1):]
	if len(runs) == 0 {
		return x, false
	}
	x.Off, x.End = max(off, runs[0].Off), runs[0].End
	if !masks || x.Len() > shortRun {
		return x, false
	}
	for _, r := range runs[1:] {
		if r.Len() > shortRun || r.Off-x.End > shortRun || r.End-x.Off > maskedMax {
			break
		}
		x.End, several = r.End, true
	}
	return x, several
}

// readSegments fills p with the payload of segs. Bytes that are not dirty are zeros in it.
func readSegments(b *stripebuf.Buffer, p []byte, segs []wire.Segment) {
	for i, g := range segs {
		s := &b.Shards[g.Shard]
		switch {
		case g.Mask: // already filled together with the preceding segment
		case i+1 == len(segs) || !segs[i+1].Mask:
			s.Read(p[:g.Len], g.Off)
		default:
			clear(p[:g.Len+segs[i+1].Len])
			mask := p[g.Len:]
			for _, x := range s.Dirty[s.Dirty.Find(g.Off+1):s.Dirty.Find(g.End()+1)] {
				from, to := max(x.Off, g.Off)-g.Off, x.End-g.Off
				s.Read(p[from:to], g.Off+from)
				for bit := from; bit < to; bit++ {
					mask[bit/8] |= 1 << (bit % 8)
				}
			}
		}
		p = p[g.Len:]
	}
}
