// Package parity judges whether the shards of a Full version fit each other. Checksums cannot show that: a memory fault
// in an encoding client gives wrong parity with right checksums, and a repair of release 0.3 could replace a shard by
// an empty one. The package does no I/O.
//
//	Parts      the lengths of the shards: which empty ones should have bytes?
//	Sign, Fit  32 bytes for each shard: do they fit?
//	Parts.Odd  the shards themselves: which ones are wrong?
//
// It also has the requests by which targets and fsck ask for these checks.
package parity

import (
	"slices"

	"rfs"
)

// Parts describes the shards of one Full version by their lengths.
type Parts struct {
	layout rfs.Layout
	length []uint32 // by position
	empty  []uint8  // the positions of the write set whose shards have no bytes
}

// NewParts returns Parts without any shard.
func NewParts(l rfs.Layout) *Parts { return &Parts{layout: l, length: make([]uint32, l.Width())} }

// Add adds the shard at a position of the write set.
func (p *Parts) Add(pos uint8, length uint32) {
	if p.length[pos] = max(p.length[pos], length); length == 0 {
		p.empty = append(p.empty, pos)
	}
}

// Longest returns the length of the longest shard.
func (p *Parts) Longest() uint32 { return slices.Max(p.length) }

// End returns the least length that the stripe's data can have, given the lengths of its shards.
func (p *Parts) End() (end int64) {
	for pos, n := range p.length {
		if pos >= int(p.layout.K) {
			pos = 0 // parity is as long as the longest data shard
		}
		if n > 0 {
			end = max(end, p.layout.StripeOffset(uint8(pos), n-1)+1)
		}
	}
	return end
}

// Suspects returns the empty shards that may have lost their bytes: all but those that begin beyond the end of the
// others. Only the parity can tell, because a hole in a file looks the same.
func (p *Parts) Suspects() (suspects []uint8) {
	k, end := p.layout.K, p.End()
	lost := slices.Max(p.length[:k]) < p.Longest() // some data shard was longer
	for _, pos := range p.empty {
		if end > 0 && (lost || pos >= k || p.layout.StripeOffset(pos, 0) <= end) {
			suspects = append(suspects, pos)
		}
	}
	return suspects
}
