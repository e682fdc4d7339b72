package cache

import "math"

// A program that reads a column of an array makes short reads that are one stride apart. A read-ahead window would
// also fetch everything in between. So the client fetches just the next reads, in batches, into the block cache
// (recent.go):
//
//	read      1   2   3   4     8      16     32     64
//	fetches   1   2   3   4-7   8-15   16-31  32-63  64-127    as far as the stream's credit goes
//
// A library or the page cache rounds reads to its own blocks, so that their distances and lengths vary by that grain.
// The stride is therefore a straight line through the middles of the reads, and each guess is one grain longer.

const (
	// ShortRead is the longest read whose blocks the client remembers.
	ShortRead = 64 << 10
	// A batch has at most MaxStrides reads and MaxStrideBytes bytes.
	MaxStrides, MaxStrideBytes = 64, 1 << 20
	// leastStrides is the number of reads needed to detect a stride.
	leastStrides = 4
	// sparse is the minimum stride, as a multiple of the read size in whole blocks. Reads that are closer together use
	// a read-ahead window (window.go).
	sparse = 3
)

// A stride describes a handle's latest short reads, which are about equally far apart. It has no clock and no lock.
type stride struct {
	reads, fetched int64 // the number of reads so far, and the number that batches have covered
	origin         int64 // offset of the first read
	last           Span
	steps, lengths bounds
	// Sums for a least-squares fit: of the reads' midpoints relative to origin, and of each midpoint times the index
	// of its read.
	sum, moment float64
}

// bounds holds the minimum and maximum of some numbers.
type bounds struct{ lo, hi int64 }

func (b bounds) with(n int64) bounds { return bounds{min(b.lo, n), max(b.hi, n)} }

// follow records a read, and reports whether it continues a stride. A read that does not fit starts a new stride.
func (s *stride) follow(x Span) bool {
	if s.reads > 0 {
		s.steps, s.lengths = s.steps.with(x.Off-s.last.Off), s.lengths.with(x.Len())
	}
	if s.reads == 0 || !s.fits() {
		*s = stride{origin: x.Off, steps: bounds{math.MaxInt64, math.MinInt64}, lengths: bounds{x.Len(), x.Len()}}
	}
	middle := float64(x.Off-s.origin) + float64(x.Len())/2
	s.sum, s.moment = s.sum+middle, s.moment+middle*float64(s.reads)
	s.last, s.reads = x, s.reads+1
	return s.reads >= leastStrides
}

// fits reports whether the reads move in one direction, are sparse, and are so regular that a guess is at most twice
// as long as a read.
func (s *stride) fits() bool {
	n := s.lengths.lo
	return max(s.steps.lo, -s.steps.hi) >= sparse*Blocks(0, int(n)).Len() && s.grain() <= n
}

func (s *stride) grain() int64 { return max(s.steps.hi-s.steps.lo, s.lengths.hi-s.lengths.lo) }

// guess returns the bytes that the i-th read after the last one will want.
func (s *stride) guess(i int64) (off int64, n int) {
	length, grain := s.lengths.lo, s.grain()
	if i == 0 || grain == 0 {
		return s.last.Off + i*s.steps.lo, int(s.last.Len())
	}
	count := float64(s.reads)
	half := (count - 1) / 2
	slope := 12 * (s.moment - half*s.sum) / (count * (count*count - 1)) // by least squares
	start := s.sum/count + slope*(half+float64(i)) - float64(length)/2
	return s.origin + int64(math.Floor(start/float64(grain)))*grain, int(length + grain)
}

// Strides notes a short read of n bytes at off, and reports whether it continues a stride.
func (s *Stream) Strides(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stride.follow(Span{off, off + int64(n)}) && s.limit() > 0
}

// NextStrides appends the block ranges of the stride's last read and of the predicted next reads, and charges them to
// the credit. size is the file's size. It returns nil if an earlier batch was meant to cover the last read, or if the
// batch would have fewer than two reads.
func (s *Stream) NextStrides(spans []Span, size int64) []Span {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, cost := &s.stride, int64(0)
	if r.reads < leastStrides || r.reads <= r.fetched {
		return nil
	}
	for i := range min(r.reads, MaxStrides) {
		x := Blocks(r.guess(i))
		if x.Off < 0 || x.Off >= size || x.Len() > ShortRead || cost+x.Len() > min(s.payer.credit.Load(), MaxStrideBytes) {
			break
		}
		spans, cost = append(spans, x), cost+x.Len()
	}
	if len(spans) < 2 {
		return nil
	}
	r.fetched = r.reads + int64(len(spans)) - 1
	s.payer.credit.Add(-cost)
	return spans
}

// StrideHit notes that a strided read of n bytes at off has needed no fetch of its own.
func (s *Stream) StrideHit(off int64, n int) { s.earn(2 * Blocks(off, n).Len()) }
