package cache

import (
	"slices"
	"testing"

	"rfs"
)

// Columns take few round trips, also if their reads are rounded to a grain. No pattern fetches more than twice its
// blocks.
func TestRoundTripsOfStrides(t *testing.T) {
	const reads, size = 1000, 1 << 40
	column := func(step, n, grain int64) func(int64) Span {
		return func(i int64) Span {
			off := size/2 + 777 + i*step
			return Span{off / grain * grain, (off + n + grain - 1) / grain * grain}
		}
	}
	for _, x := range []struct {
		name  string
		trips int
		read  func(i int64) Span
	}{
		{"forward", 25, column(100_001, 8, 1)},
		{"backward", 25, column(-1<<20, 4096, 1)},
		{"long records", 70, column(1<<20, 60_000, 1)},
		{"in pages", 80, column(70_000, 100, 4096)},
		{"in a library's blocks", 50, column(259_200, 1440, 8192)},
		{"columns that end after a guess", reads, func(i int64) Span { return column(1<<20, 100, 1)(i%4 + i/4*77) }},
	} {
		var s Stream
		s.Init(&File{cache: &Cache{cfg: Config{ReadAhead: 2}}, layout: rfs.Layout{K: 4, Unit: 1 << 20}})
		var batch []Span
		trips, asked, fetched := 0, int64(0), int64(0)
		for i := range int64(reads) {
			r := x.read(i)
			has := func() bool { return slices.ContainsFunc(batch, func(b Span) bool { return r.clip(b) == r }) }
			if s.Strides(r.Off, int(r.Len())) && !has() {
				if next := s.NextStrides(nil, size); next != nil {
					batch, trips = next, trips+1
					for _, b := range batch {
						fetched += b.Len()
					}
				}
			}
			blocks := Blocks(r.Off, int(r.Len())).Len()
			if asked += blocks; has() {
				s.StrideHit(r.Off, int(r.Len()))
			} else {
				s.Advance(r.Off, int(r.Len()), size, false)
				trips, fetched = trips+1, fetched+blocks
			}
			if fetched > 2*asked+firstWindow {
				t.Fatalf("%s: fetched %d bytes for %d", x.name, fetched, asked)
			}
		}
		if trips > x.trips {
			t.Errorf("%s: %d round trips, want at most %d", x.name, trips, x.trips)
		}
	}
}
