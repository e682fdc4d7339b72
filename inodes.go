package rfs

import (
	"cmp"
	"slices"
)

// An InodeRange is the half-open range of inodes [First, End).
type InodeRange struct{ First, End InodeID }

// JoinInodes sorts ranges, and joins those that touch or overlap. It changes rs.
func JoinInodes(rs []InodeRange) []InodeRange {
	slices.SortFunc(rs, func(a, b InodeRange) int { return cmp.Compare(a.First, b.First) })
	n := 0
	for _, r := range rs {
		switch {
		case r.First >= r.End:
		case n > 0 && r.First <= rs[n-1].End:
			rs[n-1].End = max(rs[n-1].End, r.End)
		default:
			rs[n] = r
			n++
		}
	}
	return rs[:n]
}
