package rfs

// A Segment is a range of a data shard that a Partial version overwrites: with
// bytes of its payload, or with zeros if Zero is set. A data target has the
// segments of its own shard; a parity target has those of all data shards that
// the write touched.
type Segment struct {
	Shard    uint8
	Zero     bool
	Off, Len uint32
	// Mask says that the payload is a bitmap for the previous segment, with one bit for each byte, lowest bit first.
	// That segment overwrites only the bytes whose bit is set, which include its first and its last. A mask has the
	// same Shard and Off as that segment, so its range lies within it. Masks exist from cluster version 3 on.
	Mask bool
}

// MaskOf returns the segment that holds the mask of g.
func MaskOf(g Segment) Segment {
	return Segment{Shard: g.Shard, Off: g.Off, Len: (g.Len + 7) / 8, Mask: true}
}

// Follows reports whether g may come directly after prev in a version. For the first segment, prev is the zero
// Segment.
func (g Segment) Follows(prev Segment) bool {
	return !g.Mask || !prev.Zero && !prev.Mask && g == MaskOf(prev)
}

// CopyMasked copies src[i] to dst[i] wherever bit first+i of mask is set. It stops at the end of the shorter of src
// and dst.
func CopyMasked(dst, src, mask []byte, first int) {
	for i := range min(len(dst), len(src)) {
		if bit := first + i; mask[bit/8]>>(bit%8)&1 != 0 {
			dst[i] = src[i]
		}
	}
}

// End returns the offset after the segment's last byte.
func (g Segment) End() uint32 { return g.Off + g.Len }

// CRCs returns how many checksums cover the segment's payload: one for each
// block that it touches, none for zeros.
func (g Segment) CRCs() int {
	if g.Zero {
		return 0
	}
	return Blocks(g.Off, g.Len)
}

// Blocks returns how many blocks of a shard the byte range [off, off+n) touches.
func Blocks(off, n uint32) int {
	if n == 0 {
		return 0
	}
	return int((off+n-1)/BlockSize-off/BlockSize) + 1
}
