package chunkstore

import (
	"cmp"
	"slices"
	"sort"

	"rfs"
	"rfs/internal/base/crc"
)

// A fragment is a range of a shard whose bytes come from one segment of one record. If rec is -1, the range is all
// zeros.
type fragment struct {
	off, end uint32
	rec, seg int // seg is -1 for a Full record
}

// summarize sets res.Tag, res.Base and res.Length from recs. It also sets res.Unresolved if an incomplete record could
// change bytes [off, end) of the shard.
func (res *ReadResult) summarize(recs []record, shard uint8, off, end uint32) {
	for _, r := range recs {
		switch {
		case !r.complete():
			// A fold has no new content.
			if r.kind() == Full && !r.fold() || r.kind() == Partial && touches(r, shard, off, end) {
				res.Unresolved = r.tag()
			}
		case r.kind() == Full:
			res.Tag, res.Base, res.Length = r.tag(), r.tag(), r.length()
		default:
			res.Tag = r.tag()
		}
		for i := range r.segments() {
			if g := r.segment(i); g.Shard == shard && !g.Zero {
				res.Length = max(res.Length, g.End())
			}
		}
	}
}

// touches reports whether a Partial record has a segment in [off, end) of the shard.
func touches(r record, shard uint8, off, end uint32) bool {
	for i := range r.segments() {
		if g := r.segment(i); g.Shard == shard && g.Off < end && off < g.End() {
			return true
		}
	}
	return false
}

// compose works out which record supplies each byte in [off, end) of the shard, and stores the answer in w.fragments,
// sorted by offset. Newer records hide older ones, and a range that no record covers gets no fragment. It uses the
// complete overlays and the Full record whose tag is base, complete or not.
//
// A masked segment changes only some of its bytes, so it hides nothing. Its visible parts go to w.patches.
func (w *scratch) compose(recs []record, shard uint8, off, end uint32, base rfs.Tag) {
	w.fragments, w.patches = w.fragments[:0], w.patches[:0]
	for i := len(recs) - 1; i >= 0; i-- {
		r := recs[i]
		if r.kind() == Full {
			if r.tag() == base {
				w.addUncovered(fragment{off: off, end: min(end, r.length()), rec: i, seg: -1})
			}
			continue
		}
		if !r.complete() {
			continue
		}
		for j := r.segments() - 1; j >= 0; j-- {
			if g := r.segment(j); g.Shard == shard && !g.Mask {
				f := fragment{off: max(off, g.Off), end: min(end, g.End()), rec: i, seg: j}
				if g.Zero {
					f.rec = -1
				}
				if r.masked(j) {
					w.patches = append(w.patches, w.findUncovered(f)...)
					continue
				}
				w.addUncovered(f)
			}
		}
	}
}

// addUncovered adds the parts of f that no fragment covers yet.
func (w *scratch) addUncovered(f fragment) {
	parts := w.findUncovered(f)
	if len(parts) == 0 {
		return
	}
	from, to := w.firstAfter(f.off), w.firstAfter(f.end)
	w.fragments = slices.Insert(w.fragments, from, parts...)
	slices.SortFunc(w.fragments[from:min(to+len(parts)+1, len(w.fragments))], func(a, b fragment) int { return cmp.Compare(a.off, b.off) })
}

// firstAfter returns the index of the first fragment that ends after off.
func (w *scratch) firstAfter(off uint32) int {
	return sort.Search(len(w.fragments), func(i int) bool { return w.fragments[i].end > off })
}

// findUncovered returns the parts of f that no fragment covers. The result is valid until the next call.
func (w *scratch) findUncovered(f fragment) []fragment {
	w.uncovered = w.uncovered[:0]
	if f.off >= f.end {
		return nil
	}
	at := f.off
	for _, g := range w.fragments[w.firstAfter(at):] {
		if g.off >= f.end {
			break
		}
		if at < g.off {
			w.uncovered = append(w.uncovered, fragment{at, g.off, f.rec, f.seg})
		}
		at = g.end
	}
	if at < f.end {
		w.uncovered = append(w.uncovered, fragment{at, f.end, f.rec, f.seg})
	}
	return w.uncovered
}

// fillGaps adds zeros where bytes [off, end) have no fragment.
func (w *scratch) fillGaps(off, end uint32) {
	w.addUncovered(fragment{off: off, end: end, rec: -1})
}

// A source is one segment of a record, or a whole Full record, and says where its bytes and checksums are stored.
type source struct {
	Segment
	pos int // offset of its first byte in the payload
	crc int // index of its first CRC
}

// source returns segment i of r. If i is -1, r must be a Full record, and the result covers all of it.
func (r record) source(key rfs.ShardKey, i int) source {
	if i < 0 {
		return source{Segment: Segment{Shard: key.Shard, Len: r.length()}}
	}
	var src source
	for j := range i {
		if g := r.segment(j); !g.Zero {
			src.pos += int(g.Len)
			src.crc += g.CRCs()
		}
	}
	src.Segment = r.segment(i)
	return src
}

// piece returns the part of a block that src covers. Each piece has one CRC.
func (src source) piece(block uint32) (off, end uint32) {
	return max(src.Off, block*blockSize), min(src.End(), (block+1)*blockSize)
}

// posOf returns where a block's piece begins in the payload.
func (src source) posOf(block uint32) int64 {
	off, _ := src.piece(block)
	return int64(src.pos) + int64(off-src.Off)
}

// crcOf returns the stored CRC of a block of src.
func (src source) crcOf(r record, block uint32) uint32 {
	return r.crc(src.crc + int(block-src.Off/blockSize))
}

// appendCRCs appends what crcOf returns for n blocks in a row.
func (src source) appendCRCs(crcs []uint32, r record, first, n uint32) []uint32 {
	for sums := r.sums()[sumSize*(src.crc+int(first-src.Off/blockSize)):][:sumSize*n]; len(sums) >= sumSize; sums = sums[sumSize:] {
		crcs = append(crcs, le.Uint32(sums))
	}
	return crcs
}

// readPieces fills dst with the pieces first to last of src, and checks each one.
func (s *Store) readPieces(key rfs.ShardKey, r record, src source, first, last uint32, dst []byte) error {
	if err := s.readExtent(key, r, src.posOf(first), dst, (*blockFile).read); err != nil {
		return err
	}
	return s.checkPieces(key, r, src, first, last, dst)
}

// readExtent fills dst from byte pos of r's extent, and makes sure that r has its checksums. It checks nothing.
func (s *Store) readExtent(key rfs.ShardKey, r record, pos int64, dst []byte, read func(f *blockFile, off int64, p []byte) error) error {
	e := r.extent()
	if err := s.checkExtent(e); err != nil {
		return badIndex(s.o.Dir, err)
	}
	for off, p := range e.Parts(blockSize, pos, dst) {
		if err := read(s.segment(e.Segment).data, off, p); err != nil {
			if err = s.readAgain(key, r, p, off, err); err != nil {
				return err
			}
		}
	}
	return s.readSums(r, read)
}

// checkPieces verifies the checksums of p, which holds the pieces first to last of src.
func (s *Store) checkPieces(key rfs.ShardKey, r record, src source, first, last uint32, p []byte) error {
	sum := func(i int) uint32 { return src.crcOf(r, first+uint32(i)) }
	start, _ := src.piece(first)
	b, bad := crc.Of(key.Inode, key.Stripe, src.Shard).Mismatch(start, p, int(last-first)+1, sum)
	if !bad {
		return nil
	}
	e := r.extent()
	return &CorruptError{
		Key: key, Tag: r.tag(), Kind: r.kind(), Shard: src.Shard, Block: b,
		Path: s.path(dataName(e.Segment)), Offset: e.Offset(src.posOf(b)),
	}
}

// checksums appends a CRC for each block of dst, which fetchAll has filled starting at shard offset off. It reuses the
// stored CRC of a block that comes unchanged from one record. Other CRCs are computed from the merged bytes, which
// have already been verified.
func (w *scratch) checksums(crcs []uint32, key rfs.ShardKey, shard uint8, recs []record, off uint32, dst []byte) []uint32 {
	name := crc.Of(key.Inode, key.Stripe, shard)
	end := off + uint32(len(dst))
	i := 0
	var src source
	known := -1 // index of the fragment that src belongs to
	for b := off / blockSize; b*blockSize < end; b++ {
		from, to := max(off, b*blockSize), min(end, (b+1)*blockSize)
		for w.fragments[i].end <= from {
			i++
		}
		if f := w.fragments[i]; f.rec >= 0 && f.end >= to && len(w.patches) == 0 {
			if known != i {
				src, known = recs[f.rec].source(key, f.seg), i
			}
			if po, pe := src.piece(b); po == from && pe == to {
				// The whole blocks that follow in the fragment have their checksums next in the record.
				more := max(min(f.end, end, src.End())/blockSize, b+1) - (b + 1)
				crcs = src.appendCRCs(crcs, recs[f.rec], b, 1+more)
				b += more
				continue
			}
		}
		crcs = append(crcs, name.Block(b, dst[from-off:to-off]))
	}
	return crcs
}
