package extent

import (
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
)

// A map that hears of cuts in any way, and learns parts of the file, never says anything but the truth.
func TestAMapFollowsItsFile(t *testing.T) {
	const size = 200
	rnd := rand.New(rand.NewPCG(testseed.Of(t), 0))
	within := func(all []attr.Extent, off, end int64) []attr.Extent {
		return slices.DeleteFunc(slices.Clone(all), func(x attr.Extent) bool { return x.Clip(off, end).Len <= 0 })
	}
	var m Map
	for object := range rfs.InodeID(100) {
		var file []attr.Extent
		for off := rnd.Int64N(10); off < size; off = file[len(file)-1].End() + rnd.Int64N(2)*rnd.Int64N(10) {
			file = append(file, attr.Extent{Off: off, Len: 1 + rnd.Int64N(30), Object: 1, At: rnd.Int64N(1000)})
		}
		now := attr.Shared{Object: 2 + object, Bytes: 1, Version: m.Version + 1}
		for range 40 {
			m.Adopt(now)
			off := rnd.Int64N(size)
			end := off + 1 + rnd.Int64N(40)
			got, upTo := m.Find(nil, off, end)
			if a, b := slices.Collect(Pieces(got, off, upTo)), slices.Collect(Pieces(file, off, upTo)); !slices.Equal(a, b) || m.IsOwn(off, end) && len(within(file, off, end)) > 0 {
				t.Fatalf("from %d to %d the map has %v, and the file %v", off, upTo, a, b)
			}
			if rnd.IntN(2) == 0 {
				if m.Learn(now, off, end, within(file, off, end)); !m.known.Covers(off, end) {
					t.Fatalf("the map has not learned %d to %d", off, end)
				}
				continue
			}
			file = slices.Concat(slices.Collect(Pieces(file, 0, off)), slices.Collect(Pieces(file, end, 2*size)))
			file = slices.DeleteFunc(file, func(x attr.Extent) bool { return x.Object == 0 })
			if now.Version++; rnd.IntN(2) == 0 { // else another client has cut it
				m.Cut(now, off, end)
			}
		}
		m.Adopt(now)
	}
}
