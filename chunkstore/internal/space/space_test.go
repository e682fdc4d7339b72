package space

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs/internal/base/testseed"
)

const testBlocks = 256

func newTestAllocator(segments int) *Allocator {
	a := NewAllocator(testBlocks, 2)
	for range segments {
		a.Grow()
	}
	return a
}

// After each step the free lists are exactly the blocks of no extent. A request fails only if no segment could serve it.
func TestAllocator(t *testing.T) {
	rng := rand.New(rand.NewPCG(testseed.Of(t), 1))
	a := newTestAllocator(3)
	a.SetAligned(true)
	var live []Extent
	gathered := 0
	for step := range 3000 {
		if step == 1000 {
			a.SetAligned(false)
		}
		if i := rng.IntN(5*len(live)/2 + 1); i < len(live) {
			if err := a.Free(live[i]); err != nil {
				t.Fatal(err)
			}
			live = slices.Delete(live, i, i+1)
		} else if e, ok := takeRandom(t, a, rng); ok {
			live, gathered = append(live, e), gathered+len(e.More)
		}
		wantLists(t, a, live)
	}
	if gathered == 0 {
		t.Error("no extent had several runs")
	}
	if a.Free(live[0]) != nil || a.Free(live[0]) == nil || a.Free(Extent{Segment: 3, First: Run{0, 1}}) == nil {
		t.Error("blocks that are free, or do not exist, can be freed")
	}
}

func takeRandom(t *testing.T, a *Allocator, rng *rand.Rand) (Extent, bool) {
	n := 1 + rng.Uint32N(40)
	if a.Aligned() {
		n = 1 << rng.IntN(6)
	}
	oneRun, enough := false, false
	for _, l := range a.lists {
		free := uint32(0)
		for _, r := range l {
			free += r.Len
			oneRun = oneRun || r.Len >= n && (!a.Aligned() || r.End()/n*n >= r.Start+n)
		}
		enough = enough || free >= n && !a.Aligned()
	}
	e, ok := a.Take(n, rng.IntN(2))
	if !ok {
		e, ok = a.TakeAnywhere(n)
	}
	if ok != (oneRun || enough) || ok && (e.Blocks() != n || oneRun != (e.First.Len == n) || a.Aligned() && e.First.Start%n != 0) {
		t.Fatalf("%d blocks: got %v, %v; left are %v", n, e, ok, a.lists)
	}
	return e, ok
}

func wantLists(t *testing.T, a *Allocator, live []Extent) {
	used, blocks := make([][]Run, len(a.lists)), int64(0)
	for _, e := range live {
		used[e.Segment], blocks = slices.AppendSeq(used[e.Segment], e.Runs()), blocks+int64(e.Blocks())
	}
	for seg, runs := range used {
		if want, err := Complement(runs, testBlocks); err != nil || !slices.Equal(a.lists[seg], want) || a.Used() != blocks {
			t.Fatalf("segment %d has %v, want %v, %v; %d blocks used, want %d", seg, a.lists[seg], want, err, a.Used(), blocks)
		}
	}
}

func TestLanesStayApart(t *testing.T) {
	a := newTestAllocator(2)
	for i := range 8 {
		if e, ok := a.Take([]uint32{1, 64}[i%2], i%2); !ok || e.Segment != uint32(i%2) {
			t.Fatal(i, e, ok)
		}
	}
	if e, ok := a.Take(64, 1); ok {
		t.Error("a lane enters the segment of another:", e)
	}
}

// Add and Remove may overlap free and used blocks in any way, as a replay of the log does.
func TestFreeListIsASet(t *testing.T) {
	rng := rand.New(rand.NewPCG(testseed.Of(t), 2))
	l, used := AllFree(testBlocks), map[Run]bool{}
	for range 500 {
		r, take := Run{Len: 1 + rng.Uint32N(20)}, rng.IntN(2) == 0
		r.Start = rng.Uint32N(testBlocks - r.Len + 1)
		for b := r.Start; b < r.End(); b++ {
			used[Run{b, 1}] = take
		}
		if take {
			l.Remove(r)
		} else {
			l.Add(r)
		}
		maps.DeleteFunc(used, func(_ Run, is bool) bool { return !is })
		want, _ := Complement(slices.Collect(maps.Keys(used)), testBlocks)
		if stored, err := ParseFreeList(l.Append(nil), testBlocks); err != nil || !slices.Equal(stored, want) {
			t.Fatalf("after %v: %v, %v, want %v", r, stored, err, want)
		}
	}
}

func TestParts(t *testing.T) {
	e := Extent{First: Run{10, 2}, More: Run{20, 3}.Append(Run{3, 1}.Append(nil))}
	got := map[int64]string{}
	for off, p := range e.Parts(4, 6, []byte("abcdefghi")) {
		got[off] = string(p)
	}
	if !maps.Equal(got, map[int64]string{46: "ab", 12: "cdef", 80: "ghi"}) || e.Offset(2*4096+1) != 3*4096+1 {
		t.Error(got, e.Offset(2*4096+1))
	}
}

func FuzzFreeList(f *testing.F) {
	f.Add(FreeList{{0, 3}, {200, 56}}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		l, _ := ParseFreeList(b, testBlocks)
		for i, r := range l {
			if r.Len == 0 || r.End() > testBlocks || i > 0 && r.Start <= l[i-1].End() {
				t.Fatal(l)
			}
		}
	})
}
