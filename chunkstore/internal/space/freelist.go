package space

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
)

// A FreeList is the free blocks of one segment. Its runs are sorted, not empty, and do not touch each other.
type FreeList []Run

// AllFree returns the list of an empty segment.
func AllFree(blocks uint32) FreeList { return FreeList{{0, blocks}} }

// Complement returns the list of a segment in which the given runs are used. It sorts them, and fails if two overlap.
func Complement(used []Run, blocks uint32) (l FreeList, err error) {
	slices.SortFunc(used, func(a, b Run) int { return cmp.Compare(a.Start, b.Start) })
	at := uint32(0)
	for _, r := range append(used, Run{Start: blocks}) {
		if r.Start < at {
			return nil, fmt.Errorf("block %d is used twice", r.Start)
		}
		if r.Start > at {
			l = append(l, Run{at, r.Start - at})
		}
		at = r.End()
	}
	return l, nil
}

// around returns the range of the runs that overlap or touch r, and how many blocks of r they have.
func (l FreeList) around(r Run) (from, to int, free uint32) {
	from = sort.Search(len(l), func(i int) bool { return l[i].End() >= r.Start })
	for to = from; to < len(l) && l[to].Start <= r.End(); to++ {
		free += min(l[to].End(), r.End()) - max(l[to].Start, r.Start)
	}
	return from, to, free
}

// Add makes the blocks of r free. It returns the run that has them now, and how many of them were free already.
func (l *FreeList) Add(r Run) (joined Run, were uint32) {
	from, to, were := l.around(r)
	if from < to {
		start := min(r.Start, (*l)[from].Start)
		r = Run{start, max(r.End(), (*l)[to-1].End()) - start}
	}
	*l = slices.Replace(*l, from, to, r)
	return r, were
}

// Remove makes the blocks of r used, whether they were free or not.
func (l *FreeList) Remove(r Run) {
	from, to, free := l.around(r)
	if free == 0 {
		return
	}
	left := make([]Run, 0, 2)
	if start := (*l)[from].Start; start < r.Start {
		left = append(left, Run{start, r.Start - start})
	}
	if end := (*l)[to-1].End(); end > r.End() {
		left = append(left, Run{r.End(), end - r.End()})
	}
	*l = slices.Replace(*l, from, to, left...)
}

// Append appends the list to b: for each run the number of used blocks before it and its length, as varints.
func (l FreeList) Append(b []byte) []byte {
	at := uint32(0)
	for _, r := range l {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Start-at)), uint64(r.Len))
		at = r.End()
	}
	return b
}

// ParseFreeList is the inverse of Append, for a segment of so many blocks.
func ParseFreeList(b []byte, blocks uint32) (l FreeList, err error) {
	for at := uint32(0); len(b) > 0; at = l[len(l)-1].End() {
		used, i := binary.Uvarint(b)
		n, j := binary.Uvarint(b[max(i, 0):])
		if rest := uint64(blocks - at); i <= 0 || j <= 0 || n == 0 || used == 0 && at > 0 || used > rest || n > rest-used {
			return nil, errors.New("malformed list of free blocks")
		}
		l, b = append(l, Run{at + uint32(used), uint32(n)}), b[i+j:]
	}
	return l, nil
}
