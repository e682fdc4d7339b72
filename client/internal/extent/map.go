package extent

import (
	"slices"
	"sort"

	"rfs/client/internal/stripebuf"
	"rfs/raftmeta/attr"
)

// A Map caches a file's extents, for the ranges that the client has asked the metadata service about. The file's lock
// guards it.
//
// A file gains no extents while its object stays the same. So a new version invalidates the known extents, but the
// gaps between them remain gaps.
type Map struct {
	attr.Shared
	known stripebuf.Extents[int64] // the ranges for which list is complete
	list  []attr.Extent            // in order
}

// Adopt takes over a version, unless the map has it or a later one. It reports whether it did.
func (m *Map) Adopt(s attr.Shared) bool {
	if s.Version <= m.Version {
		return false
	}
	var gaps stripebuf.Extents[int64]
	for _, part := range m.known {
		for x := range Pieces(m.within(part.Off, part.End), part.Off, part.End) {
			if x.Object == 0 && s.Object == m.Object {
				gaps.Add(x.Off, x.End())
			}
		}
	}
	*m = Map{Shared: s, known: gaps}
	return true
}

// Cut is Adopt for a version in which the bytes from off to end lie in no extent. If that is its only change, the
// other extents stay known.
func (m *Map) Cut(s attr.Shared, off, end int64) {
	if s.Version == m.Version+1 && s.Object == m.Object {
		m.Shared = s
	}
	if m.Adopt(s); s.Object == m.Object {
		m.set(off, end, nil)
	}
}

// Learn records the complete list of extents that overlap the range from off to end. It does nothing unless s is the
// current version.
func (m *Map) Learn(s attr.Shared, off, end int64, all []attr.Extent) {
	if s == m.Shared {
		if len(all) > 0 {
			off, end = min(off, all[0].Off), max(end, all[len(all)-1].End())
		}
		m.set(off, end, all)
	}
}

// set replaces the extents from off to end.
func (m *Map) set(off, end int64, all []attr.Extent) {
	i, old := m.index(off), m.within(off, end)
	if len(old) > 0 {
		before, after := old[0].Clip(0, off), old[len(old)-1].Clip(end, attr.MaxFileSize)
		all = slices.DeleteFunc(slices.Concat([]attr.Extent{before}, all, []attr.Extent{after}), func(x attr.Extent) bool { return x.Len <= 0 })
	}
	m.list = slices.Replace(m.list, i, i+len(old), all...)
	m.known.Add(off, end)
}

// index returns the index of the first extent that ends after an offset.
func (m *Map) index(off int64) int {
	return sort.Search(len(m.list), func(i int) bool { return m.list[i].End() > off })
}

func (m *Map) within(off, end int64) []attr.Extent {
	rest := m.list[m.index(off):]
	return rest[:sort.Search(len(rest), func(i int) bool { return rest[i].Off >= end })]
}

// Find appends the known extents between off and end. The result is complete up to upTo, which equals off if the
// service must be asked.
func (m *Map) Find(all []attr.Extent, off, end int64) (_ []attr.Extent, upTo int64) {
	if m.Bytes == 0 {
		return all, end
	}
	if upTo = min(end, m.known.Next(off, false, end)); upTo > off {
		all = append(all, m.within(off, upTo)...)
	}
	return all, upTo
}

// IsOwn reports whether the client knows that no extent has bytes from off to end.
func (m *Map) IsOwn(off, end int64) bool {
	return m.Bytes == 0 || m.known.Covers(off, end) && len(m.within(off, end)) == 0
}

// HasOwn reports whether the client knows of a byte from off to end that lies in no extent.
func (m *Map) HasOwn(off, end int64) bool {
	for x := range Pieces(m.within(off, end), off, end) {
		if x.Object == 0 && m.known.Overlaps(x.Off, x.End()) {
			return true
		}
	}
	return m.Bytes == 0
}

// Pieces splits the range from off to end into the parts in extents and the gaps between them, and yields them in
// order. A gap has Object 0. The extents may overlap.
func Pieces(all []attr.Extent, off, end int64) func(yield func(attr.Extent) bool) {
	return func(yield func(attr.Extent) bool) {
		for _, x := range all {
			if x = x.Clip(off, end); x.Len <= 0 {
				continue
			}
			if x.Off > off && !yield(gap(off, x.Off)) || !yield(x) {
				return
			}
			off = x.End()
		}
		if off < end {
			yield(gap(off, end))
		}
	}
}

func gap(off, end int64) attr.Extent { return attr.Extent{Off: off, Len: end - off, At: off} }
