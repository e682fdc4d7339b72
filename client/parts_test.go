package client

import (
	"testing"

	"rfs/raftmeta/attr"
)

// A write during a report waits for the next one, and an answer of the service does not make the file shorter than that write.
func TestSizesDuringAReport(t *testing.T) {
	var s sizes
	write := func(end int64) {
		s.grow(end)
		s.edit()
		s.written += 100
	}
	var first, second attr.CommitSpec
	write(100)
	r := s.beginReport(&first)
	write(200)
	s.endReport(r)
	if s.adopt(&attr.Attr{Size: 100, Change: 2}, false); first.Size != 100 || s.now != 200 || !s.edited() {
		t.Errorf("reported %d; then %+v", first.Size, s)
	}
	s.beginReport(&second) // it fails
	s.endReport(s.beginReport(&second))
	if second.Size != 200 || *second.Written != 100 || s.edited() || s.ownEnd() != 0 {
		t.Errorf("reported %d and %d written bytes; then %+v", second.Size, *second.Written, s)
	}
}

func TestSizesAdopt(t *testing.T) {
	for name, x := range map[string]struct {
		change uint64
		alone  bool
		want   int64
	}{"another client truncates": {6, false, 10}, "older attributes": {4, false, 100}, "nobody else writes": {6, true, 100}} {
		s := sizes{now: 100, change: 5}
		if s.adopt(&attr.Attr{Size: 10, Change: x.change}, x.alone); s.now != x.want {
			t.Errorf("%s: size %d, want %d", name, s.now, x.want)
		}
	}
}

// A truncation stays unfinished until the newest attributes that named one are finished.
func TestCuts(t *testing.T) {
	var c cuts
	c.from.Store(noCut)
	hear := func(change uint64, size int64) bool {
		return c.hear(&attr.Attr{Change: change, Trims: []attr.Trim{{Size: size}}})
	}
	hear(1, 100)
	hear(2, 300)
	if c.finish(1); !c.unfinished() || c.since(0) != 100 || c.since(1) != 300 || c.since(2) != noCut {
		t.Errorf("%+v", &c)
	}
	if c.finish(2); hear(2, 300) || c.unfinished() {
		t.Errorf("an old answer names a finished truncation: %+v", &c)
	}
	for range len(c.sizes) {
		hear(3, 500)
	}
	if c.since(2) != 500 || c.since(1) != 0 {
		t.Errorf("after more truncations than the client remembers: %+v", &c)
	}
}
