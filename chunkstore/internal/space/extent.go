// Package space decides which blocks of a store's segments a payload gets. It does no I/O, and nothing in it is safe
// for concurrent use.
//
//	segment   | used | free  | used  |free| used |    free     |
//	FreeList         [ run 1 ]       [ 2  ]      [    run 3    ]
//	Extent           [ More  ]                   [    First    ]     if no single run is long enough
package space

import (
	"encoding/binary"
	"iter"
	"slices"

	"rfs"
)

// A Run is a range of consecutive blocks in a segment.
type Run struct{ Start, Len uint32 }

// End returns the first block after the run.
func (r Run) End() uint32 { return r.Start + r.Len }

// RunSize is the length of an encoded Run.
const RunSize = 8

// Append appends the run to b: start 4 | length 4, little-endian.
func (r Run) Append(b []byte) []byte {
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, r.Start), r.Len)
}

// An Extent is the blocks of one payload, in the payload's order. They all lie in one segment. The zero Extent has no
// blocks.
type Extent struct {
	Segment uint32
	First   Run
	// More has the other runs, as Run.Append encodes them, so that it can point into a stored record.
	More []byte
}

// Clone returns an extent that shares no memory with e.
func (e Extent) Clone() Extent {
	e.More = append([]byte(nil), e.More...)
	return e
}

// Runs yields the runs of e that have blocks.
func (e Extent) Runs() iter.Seq[Run] {
	return func(yield func(Run) bool) {
		for r, more := e.First, e.More; r.Len == 0 || yield(r); more = more[RunSize:] {
			if len(more) < RunSize {
				return
			}
			r = Run{binary.LittleEndian.Uint32(more), binary.LittleEndian.Uint32(more[4:])}
		}
	}
}

// Blocks returns the number of blocks.
func (e Extent) Blocks() (n uint32) {
	for r := range e.Runs() {
		n += r.Len
	}
	return n
}

// Size returns the size of the blocks in bytes.
func (e Extent) Size() int64 { return int64(e.Blocks()) * rfs.BlockSize }

// Within reports whether all blocks of e exist in a store with so many segments of so many blocks.
func (e Extent) Within(segments int, blocks uint32) bool {
	for r := range e.Runs() {
		if int(e.Segment) >= segments || r.Len > blocks || r.Start > blocks-r.Len {
			return false
		}
	}
	return true
}

// Parts maps bytes of an extent to a file that has unit bytes for each block of the segment. p stands for the bytes
// from pos on. Parts yields each piece of p that is contiguous in the file, after its offset there.
func (e Extent) Parts(unit, pos int64, p []byte) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		pos, p := pos, p // changing the arguments would move them to the heap
		for r := range e.Runs() {
			size := int64(r.Len) * unit
			if pos >= size {
				pos -= size
				continue
			}
			n := min(size-pos, int64(len(p)))
			if n == 0 || !yield(int64(r.Start)*unit+pos, slices.Clip(p[:n])) {
				return
			}
			pos, p = 0, p[n:]
		}
	}
}

// Offset returns where byte pos of the payload is in the segment.
func (e Extent) Offset(pos int64) int64 {
	for off := range e.Parts(rfs.BlockSize, pos, make([]byte, 1)) {
		return off
	}
	return 0
}
