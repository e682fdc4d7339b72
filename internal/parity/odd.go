package parity

import (
	"bytes"
	"errors"
	"slices"

	"rfs"
	"rfs/erasure"
)

// ErrUndecided means that shards do not fit each other, and that a repair might destroy the last trace of the data.
var ErrUndecided = errors.New("the parity does not fit, and too many shards are empty to tell which ones are wrong")

// Odd returns the positions whose shards do not fit the others. shards has the same range of each, and spare is scratch
// space: m buffers as long as that range. The first of these rules that applies decides:
//
//  1. If the others fit without one shard, that shard is odd, unless no other has bytes. But if it is a parity shard
//     with bytes, and there are Suspects, the case is undecided: that parity may be the last trace of their data.
//  2. If no shard is empty, or only empty parity shards differ from the data's parity, the parity shards that differ
//     are odd. The data shards win because readers get them.
//  3. If the others fit without the empty shards, the empty ones are odd. If m are empty, no shard is left to check
//     that, so all of them must be Suspects.
//
// Otherwise Odd returns the empty shards with ErrUndecided.
func (p *Parts) Odd(shards, spare [][]byte) ([]uint8, error) {
	code, err := erasure.New(int(p.layout.K), int(p.layout.M))
	if err != nil {
		return nil, err
	}
	differ, err := misfits(code, shards, spare, nil)
	if err != nil || len(differ) == 0 {
		return nil, err
	}
	fitsWithout := func(without ...uint8) bool {
		wrong, err := misfits(code, shards, spare, without)
		return err == nil && len(wrong) == 0
	}
	hasBytes := func(pos uint8) bool { return p.length[pos] > 0 }
	suspects, m := p.Suspects(), code.M()
	for i := range shards {
		switch pos := uint8(i); {
		case m == 1 || !fitsWithout(pos) || p.isLast(pos):
		case pos >= p.layout.K && hasBytes(pos) && len(suspects) > 0:
			return p.empty, ErrUndecided
		default:
			return []uint8{pos}, nil
		}
	}
	switch n := len(p.empty); {
	case n == 0 || !slices.ContainsFunc(differ, hasBytes):
		return differ, nil
	case n < m && fitsWithout(p.empty...), n == m && len(suspects) == m:
		return p.empty, nil
	}
	return p.empty, ErrUndecided
}

// isLast reports whether no other shard has bytes.
func (p *Parts) isLast(pos uint8) bool {
	for i, n := range p.length {
		if n > 0 && i != int(pos) {
			return false
		}
	}
	return true
}

// misfits leaves some shards out, and computes the rest from the first k of them. It returns those that differ.
func misfits(code *erasure.Code, shards, spare [][]byte, without []uint8) (wrong []uint8, err error) {
	var have, want rfs.ShardSet
	try, count := slices.Clone(shards), 0
	for i := range shards {
		switch {
		case slices.Contains(without, uint8(i)):
		case count < code.K():
			have.Add(uint8(i))
			count++
		default:
			want.Add(uint8(i))
			try[i], spare = spare[0], spare[1:]
		}
	}
	if err := code.Reconstruct(try, have, want); err != nil {
		return nil, err
	}
	for i := range shards {
		if want.Has(uint8(i)) && !equalPadded(shards[i], try[i]) {
			wrong = append(wrong, uint8(i))
		}
	}
	return wrong, nil
}

// equalPadded reports whether b equals a followed by any number of zeros.
func equalPadded(a, b []byte) bool {
	rest, ok := bytes.CutPrefix(b, a)
	return ok && len(bytes.TrimLeft(rest, "\x00")) == 0
}
