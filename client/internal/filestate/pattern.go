package filestate

import (
	"math"

	"rfs"
	"rfs/raftmeta/attr"
)

// A prediction covers at most maxPredicted ranges for strided writes, and maxPredictedBytes for sequential writes.
const maxPredicted, maxPredictedBytes = 256, 1 << 30

// A Pattern recognizes sequential and strided writes through one handle. A nil Pattern recognizes nothing.
//
// Libraries such as netCDF count their records in the file's header. So one short write that goes back between two long
// ones is an aside, which does not end the pattern.
type Pattern struct {
	off, end int64 // the range of the last write
	step     int64 // the distance between the starts of the last two writes
	run      int   // how many writes in a row have repeated the step and the length
	follows  bool  // the last write was the first, or began where the one before it ended
	aside    bool  // the last write was an aside
	header   int64 // the end of the last aside, or 0
}

// Appending returns the Pattern of a handle that only appends.
func Appending() *Pattern { return &Pattern{follows: true} }

// Write records a write, and returns the range of the previous one. It ignores empty writes. An aside has no
// previous write, and is none.
func (p *Pattern) Write(off, end int64) (previous attr.Range) {
	if p == nil || off == end {
		return previous
	}
	last := *p
	p.follows = last.end == 0 || last.aside && last.header == off || !last.aside && last.end == off
	p.aside = !last.aside && end <= last.off && end-off <= rfs.BlockSize && last.end-last.off > rfs.BlockSize
	if p.aside {
		p.header = end
		return previous
	}
	p.off, p.end, p.step, p.run = off, end, off-last.off, 0
	if p.step == last.step && end-off == last.end-last.off {
		p.run = last.run + 1
	}
	return attr.Range{From: last.off, To: last.end}
}

// InOrder reports whether the last write was the first, or continued the one before it.
func (p *Pattern) InOrder() bool { return p != nil && p.follows }

// Strided reports whether the program leaves regular gaps between its writes, probably for other ranks.
func (p *Pattern) Strided() bool {
	return p != nil && !p.aside && p.run > 0 && p.step > p.end-p.off
}

// HasHeader reports whether the last aside lay between off and end.
func (p *Pattern) HasHeader(off, end int64) bool { return off < p.header && p.header <= end }

// Predict returns the ranges that the program will probably write next. It looks further ahead the longer the pattern
// has held.
func (p *Pattern) Predict() (next []attr.Range) {
	switch {
	case p == nil || p.run == 0 || p.aside || p.off > math.MaxInt64/2:
	case p.Strided():
		for i := int64(1); i <= min(int64(p.run)*16, maxPredicted); i++ {
			next = append(next, attr.Range{From: p.off + i*p.step, To: p.end + i*p.step})
		}
	case p.step == p.end-p.off:
		next = append(next, attr.Range{From: p.end, To: p.end + min(int64(p.run)*16*p.step, maxPredictedBytes)})
	}
	return next
}
