package stripebuf

import (
	"bytes"
	"slices"
	"testing"

	"rfs"
)

// File ranges go to the cells of their shards, and come back as they were, less what was cut.
func TestBufferHasFileRanges(t *testing.T) {
	const cell = rfs.BlockSize
	b, live := New(rfs.Layout{K: 2, M: 1, Unit: 2 * cell, Cell: cell}, 1), 0
	want := bytes.Repeat([]byte("abc"), cell)[:2*cell]
	for i := range uint8(2) {
		b.Shards[i].AddWindow(heapBuf{make([]byte, 2*cell), &live}, 0)
		b.Write(i, want, 100)
	}
	if b.Full() || !b.Covers(100, 2*cell) || b.Covers(99, 2) || b.End() != 100+2*cell {
		t.Errorf("full %v, end %d", b.Full(), b.End())
	}
	start := b.Start()
	if b.Cut(0, start) || b.Cut(start+cell-10, start+cell+10) {
		t.Error("the buffer is empty")
	}
	clear(want[cell-110 : cell-90])
	got := make([]byte, len(want))
	if b.Overlay(got, 100); !bytes.Equal(got, want) {
		t.Error("the buffer has other bytes")
	}
	var ranges Extents[int64]
	for off, end := range b.Ranges {
		ranges.Add(off-start, end-start)
	}
	if !slices.Equal(ranges, Extents[int64]{{100, cell - 10}, {cell + 10, 100 + 2*cell}}) || !b.Cut(0, 2*start) {
		t.Errorf("ranges %v", ranges)
	}
}
