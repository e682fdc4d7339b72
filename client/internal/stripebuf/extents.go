package stripebuf

import "slices"

// Extents is a set of byte offsets, stored as sorted ranges that neither overlap nor touch.
type Extents[T uint32 | int64] []Extent[T]

// An Extent is the bytes from Off up to, not including, End.
type Extent[T uint32 | int64] struct{ Off, End T }

func (e Extent[T]) Len() T { return e.End - e.Off }

// Find returns the index of the first extent that ends at off or beyond.
func (e Extents[T]) Find(off T) int {
	i, _ := slices.BinarySearchFunc(e, off, func(x Extent[T], off T) int {
		if x.End < off {
			return -1
		}
		return 1
	})
	return i
}

// Add puts [off, end) into the set.
func (e *Extents[T]) Add(off, end T) {
	if off >= end {
		return
	}
	s := *e
	i := s.Find(off)
	j := i
	for j < len(s) && s[j].Off <= end {
		off, end = min(off, s[j].Off), max(end, s[j].End)
		j++
	}
	if i == j {
		*e = slices.Insert(s, i, Extent[T]{off, end})
		return
	}
	s[i] = Extent[T]{off, end}
	*e = slices.Delete(s, i+1, j)
}

// Cut removes [off, end) from the set.
func (e *Extents[T]) Cut(off, end T) {
	if off >= end {
		return
	}
	s := *e
	for i := s.Find(off); i < len(s) && s[i].Off < end; {
		x := s[i]
		switch {
		case x.End <= off: // adjacent, but not overlapping
			i++
		case x.Off < off && x.End > end:
			s[i].End = off
			*e = slices.Insert(s, i+1, Extent[T]{end, x.End})
			return
		case x.Off < off:
			s[i].End = off
			i++
		case x.End > end:
			s[i].Off = end
			i++
		default:
			s = slices.Delete(s, i, i+1)
		}
	}
	*e = s
}

// Covers says whether all of [off, end) is in the set.
func (e Extents[T]) Covers(off, end T) bool {
	if off >= end {
		return true
	}
	i := e.Find(off)
	if i < len(e) && e[i].End == off { // ends where the range begins
		i++
	}
	return i < len(e) && e[i].Off <= off && end <= e[i].End
}

// Overlaps says whether the set has a byte of [off, end).
func (e Extents[T]) Overlaps(off, end T) bool {
	i := e.Find(off + 1)
	return i < len(e) && e[i].Off < end
}

// Size returns the number of bytes in the set.
func (e Extents[T]) Size() (n T) {
	for _, x := range e {
		n += x.Len()
	}
	return n
}

// End returns the first offset above all bytes of the set, 0 when it is empty.
func (e Extents[T]) End() T {
	if len(e) == 0 {
		return 0
	}
	return e[len(e)-1].End
}

// Gaps calls f for each range of [0, end) that is not in the set.
func (e Extents[T]) Gaps(end T, f func(off, end T)) {
	at := T(0)
	for _, x := range e {
		if x.Off >= end {
			break
		}
		if x.Off > at {
			f(at, x.Off)
		}
		at = x.End
	}
	if at < end {
		f(at, end)
	}
}

// Next returns the first offset at or after off that is in the set or, if in is false, that is outside it. If there is
// no such offset, it returns the argument none.
func (e Extents[T]) Next(off T, in bool, none T) T {
	i := e.Find(off + 1)
	switch inside := i < len(e) && e[i].Off <= off; {
	case inside == in:
		return off
	case inside:
		return e[i].End
	case i < len(e):
		return e[i].Off
	}
	return none
}
