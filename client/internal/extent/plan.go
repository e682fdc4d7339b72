package extent

import (
	"cmp"
	"maps"
	"slices"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/raftmeta/attr"
)

// Ranges is a set of offsets in a file.
type Ranges = stripebuf.Extents[int64]

// MaxPerStripe is the maximum number of extents in a stripe after a change. With half as many, random 4 KiB writes
// would copy three times as many bytes as they write.
const MaxPerStripe = 64

// MaxObjects is the maximum number of sealed objects in a stripe after a write.
const MaxObjects = 3

// Compare orders extents by their offsets in the file.
func Compare(a, b attr.Extent) int { return cmp.Compare(a.Off, b.Off) }

// Split divides extents into their parts inside and outside of some ranges.
func Split(all []attr.Extent, r Ranges) (inside, outside []attr.Extent) {
	for _, x := range all {
		for off := x.Off; off < x.End(); {
			in := r.Overlaps(off, off+1)
			part := x.Clip(off, r.Next(off, !in, x.End()))
			if off = part.End(); in {
				inside = append(inside, part)
			} else {
				outside = append(outside, part)
			}
		}
	}
	return inside, outside
}

// Excess returns the shortest extents of a stripe, as many as exceed MaxPerStripe. It sorts its argument in place.
func Excess(all []attr.Extent) []attr.Extent {
	slices.SortStableFunc(all, func(a, b attr.Extent) int { return cmp.Compare(a.Len, b.Len) })
	return all[:max(len(all)-MaxPerStripe, 0)]
}

// Remnants returns the bytes that a write copies so that the stripe keeps few sealed objects.
//
// Each clone or snapshot of a changing file adds an object. The targets cannot free the middle of a stripe, so one
// byte in use can keep all of it. Objects therefore merge like the digits of a binary counter. The file's own object
// absorbs the smallest sealed one as long as it has at least as many bytes, or there are more than MaxObjects. The
// largest always stays.
func Remnants(l rfs.Layout, all []attr.Extent, changed Ranges) (remnants Ranges) {
	if !slices.ContainsFunc(all, func(x attr.Extent) bool { return x.Object != all[0].Object }) {
		return nil
	}
	_, left := Split(all, changed)
	_, in := l.Stripe(max(all[len(all)-1].End(), changed.End()) - 1)
	own, bytes := in+1, map[rfs.InodeID]int64{}
	for _, x := range left {
		bytes[x.Object] += x.Len
		own -= x.Len
	}
	stay := slices.SortedFunc(maps.Keys(bytes), func(a, b rfs.InodeID) int {
		return cmp.Or(cmp.Compare(bytes[a], bytes[b]), cmp.Compare(a, b))
	})
	for len(stay) > MaxObjects || len(stay) > 1 && bytes[stay[0]] <= own {
		own, stay = own+bytes[stay[0]], stay[1:]
	}
	for _, x := range left {
		if !slices.Contains(stay, x.Object) {
			remnants.Add(x.Off, x.End())
		}
	}
	return remnants
}

// Widen returns the ranges to copy before a change of a stripe with these extents, in whole blocks. If the change
// continues a run of the file's own bytes, the range grows by that run's length, up to a cell. So few of a program's
// sequential writes need a copy.
func Widen(l rfs.Layout, all []attr.Extent, changed Ranges) (wide Ranges) {
	for _, x := range changed {
		wide.Add(x.Off/rfs.BlockSize*rfs.BlockSize, (x.End+rfs.BlockSize-1)/rfs.BlockSize*rfs.BlockSize)
	}
	own := changed[0].Off / l.StripeSize() * l.StripeSize()
	for _, x := range all {
		if changed.Overlaps(x.Off, x.Off+1) {
			wide.Add(x.Off, min(x.End(), x.Off+min(x.Off-own, int64(l.Cell))))
		}
		own = x.End()
	}
	return wide
}

// Neighbours groups parts of the extents so that one read fetches each group. It sorts parts.
func Neighbours(all, parts []attr.Extent) (groups [][]attr.Extent) {
	slices.SortFunc(parts, Compare)
	for _, x := range all {
		for len(parts) > 0 && parts[0].Off < x.End() {
			n := 1
			for n < len(parts) && parts[n].Off < min(x.End(), parts[n-1].End()+rfs.BlockSize) {
				n++
			}
			groups, parts = append(groups, parts[:n]), parts[n:]
		}
	}
	return groups
}
