package extent

import (
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
)

var usualLayout = rfs.Layout{K: 4, M: 2, Unit: rfs.DefaultUnit, Cell: rfs.DefaultCell}

func TestRandomBlocksCostAtMostFourTimesTheirBytes(t *testing.T) {
	rng, size := rand.New(rand.NewPCG(testseed.Of(t), 0)), usualLayout.StripeSize()
	all, copied := []attr.Extent{{Len: size, Object: 1}}, int64(0)
	for written := int64(rfs.BlockSize); written < 2*size; written += rfs.BlockSize {
		off := rng.Int64N(size - rfs.BlockSize)
		_, all = Split(all, Ranges{{Off: off, End: off + rfs.BlockSize}})
		for _, x := range Excess(all) {
			all, copied = all[1:], copied+x.Len
		}
		if len(all) > MaxPerStripe || copied > 3*written {
			t.Fatalf("after %d bytes there are %d extents, and %d bytes were copied", written, len(all), copied)
		}
	}
}

// Each generation writes one block and is then sealed.
func TestGenerationsMergeCheaply(t *testing.T) {
	all, copied := []attr.Extent{{Len: usualLayout.StripeSize(), Object: 1}}, int64(0)
	for n := int64(1); n <= 20; n++ {
		own := Ranges{{Off: n * 100_000, End: n*100_000 + rfs.BlockSize}}
		for _, x := range Remnants(usualLayout, all, own) {
			own.Add(x.Off, x.End)
			copied += x.Len()
		}
		_, all = Split(all, own)
		objects := map[rfs.InodeID]bool{}
		for _, x := range all {
			objects[x.Object] = true
		}
		if len(objects) > MaxObjects || copied > 3*n*rfs.BlockSize {
			t.Fatalf("%d generations keep %d objects, and have copied %d bytes", n, len(objects), copied)
		}
		for _, x := range own {
			all = append(all, attr.Extent{Off: x.Off, At: x.Off, Len: x.Len(), Object: rfs.InodeID(n + 1)})
		}
		slices.SortFunc(all, Compare)
	}
}

func TestFewWritesInOrderNeedACopy(t *testing.T) {
	const record = 1000
	size, copies := usualLayout.StripeSize(), 0
	all := []attr.Extent{{Len: size, Object: 1}}
	for end := int64(record); len(all) > 0; end += record {
		if all[0].Off < end {
			_, all = Split(all, Widen(usualLayout, all, Ranges{{Off: end - record, End: end}}))
			copies++
		}
		if len(all) > 0 && all[0].Off > max(2*end, rfs.BlockSize) || copies > 40 {
			t.Fatalf("%d bytes took %d copies, which leave %v", end, copies, all)
		}
	}
}

func TestNeighboursLieInOneExtent(t *testing.T) {
	all := []attr.Extent{{Len: 100, Object: 1}, {Off: 100, Len: 10_000, Object: 2}}
	parts, _ := Split(all, Ranges{{Off: 1, End: 2}, {Off: 90, End: 110}, {Off: 9000, End: 9001}})
	want := [][]attr.Extent{{all[0].Clip(1, 2), all[0].Clip(90, 100)}, {all[1].Clip(100, 110)}, {all[1].Clip(9000, 9001)}}
	if got := Neighbours(all, parts); !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("got %v, want %v", got, want)
	}
}
