package space

import (
	"fmt"
	"slices"
)

// An Allocator hands out the free blocks of a store.
//
// Writers come in lanes. A lane takes the lowest run that fits in its segment, and moves to the emptiest other segment
// when there is none. So a flush has few files to visit, and lanes that would wait for each other's file lock stay
// apart. A caller tries Take, then adds a segment if it may, and then falls back on TakeAnywhere.
type Allocator struct {
	blocks  uint32 // per segment
	aligned bool
	lists   []FreeList
	rooms   []room // by segment; apart from the lists, so that a search of 30 000 stays in the processor's cache
	lanes   []int  // the segment of each lane, or -1
	used    int64
}

// A room summarizes the free list of a segment, so that the allocator can choose a segment without reading its list.
type room struct {
	free uint32 // the number of free blocks
	// longest is an upper bound for the blocks that takeRun can return. Allocations leave it as it is, so it may be too
	// high. takeRun lowers it when a search of the list fails.
	longest uint32
}

// NewAllocator returns an allocator without segments.
func NewAllocator(blocks uint32, lanes int) *Allocator {
	return &Allocator{blocks: blocks, lanes: slices.Repeat([]int{-1}, lanes)}
}

// SetAligned says whether each extent must be one run that starts at a multiple of its length, as in format 1. The
// lengths must then be powers of two.
func (a *Allocator) SetAligned(aligned bool) {
	a.aligned = aligned
	for i := range a.rooms {
		a.rooms[i].longest = a.rooms[i].free
	}
}

// Aligned returns the value of SetAligned.
func (a *Allocator) Aligned() bool { return a.aligned }

// Used returns the number of blocks that are not free.
func (a *Allocator) Used() int64 { return a.used }

// Grow adds a segment, all of it free.
func (a *Allocator) Grow() {
	a.lists, a.rooms = append(a.lists, AllFree(a.blocks)), append(a.rooms, room{a.blocks, a.blocks})
}

// List returns the free list of a segment. It is valid until the next change.
func (a *Allocator) List(segment uint32) FreeList { return a.lists[segment] }

// FreeBlocks returns the number of a segment's free blocks.
func (a *Allocator) FreeBlocks(segment uint32) uint32 { return a.rooms[segment].free }

// SetList replaces the free list of a segment.
func (a *Allocator) SetList(segment uint32, l FreeList) {
	var sum room
	for _, r := range l {
		sum = room{sum.free + r.Len, max(sum.longest, r.Len)}
	}
	a.used += int64(a.rooms[segment].free) - int64(sum.free)
	a.lists[segment], a.rooms[segment] = l, sum
}

// Take returns one run of n blocks, in a segment that no other lane fills.
func (a *Allocator) Take(n uint32, lane int) (Extent, bool) {
	if seg := a.lanes[lane]; seg >= 0 {
		if e, ok := a.takeRun(seg, n); ok {
			return e, true
		}
	}
	e, ok := a.takeEmptiest(n, a.lanes)
	if ok {
		a.lanes[lane] = int(e.Segment)
	}
	return e, ok
}

// TakeAnywhere returns n blocks of any segment, in several runs if necessary.
func (a *Allocator) TakeAnywhere(n uint32) (Extent, bool) {
	if e, ok := a.takeEmptiest(n, nil); ok || a.aligned {
		return e, ok
	}
	seg := a.emptiest(0, nil)
	if seg < 0 || a.rooms[seg].free < n {
		return Extent{}, false
	}
	return a.gather(seg, n), true
}

func (a *Allocator) takeEmptiest(n uint32, except []int) (Extent, bool) {
	for seg := a.emptiest(n, except); seg >= 0; seg = a.emptiest(n, except) {
		if e, ok := a.takeRun(seg, n); ok {
			return e, true
		}
	}
	return Extent{}, false
}

// emptiest returns the segment with the most free blocks among those that may have a run of n, or -1.
func (a *Allocator) emptiest(n uint32, except []int) int {
	best, most := -1, uint32(0)
	for seg, r := range a.rooms {
		if r.free > most && r.longest >= n && !slices.Contains(except, seg) {
			best, most = seg, r.free
		}
	}
	return best
}

// takeRun takes the lowest n consecutive blocks of a segment.
func (a *Allocator) takeRun(seg int, n uint32) (Extent, bool) {
	if a.rooms[seg].longest < n {
		return Extent{}, false
	}
	longest := uint32(0)
	for _, free := range a.lists[seg] {
		r := Run{free.Start, n}
		if a.aligned {
			r.Start = (r.Start + n - 1) &^ (n - 1)
		}
		if r.End() <= free.End() {
			a.remove(seg, r)
			return Extent{Segment: uint32(seg), First: r}, true
		}
		longest = max(longest, free.Len)
	}
	a.rooms[seg].longest = min(longest, n-1)
	return Extent{}, false
}

// gather takes n blocks from a segment that has as many, and prefers long runs. The extent's list of runs is the only
// allocation of memory in the allocator's steady state.
func (a *Allocator) gather(seg int, n uint32) Extent {
	e := Extent{Segment: uint32(seg)}
	for least := n; n > 0; least /= 2 {
		for i := 0; n > 0 && i < len(a.lists[seg]); {
			r := a.lists[seg][i]
			if r.Len < min(least, n) {
				i++
				continue
			}
			r.Len = min(r.Len, n)
			a.remove(seg, r)
			if n -= r.Len; e.First.Len == 0 {
				e.First = r
			} else {
				e.More = r.Append(e.More)
			}
		}
	}
	return e
}

func (a *Allocator) remove(seg int, r Run) {
	a.lists[seg].Remove(r)
	a.rooms[seg].free -= r.Len
	a.used += int64(r.Len)
}

// Free gives an extent back. It fails if one of the blocks is free already, and the allocator is then unusable.
func (a *Allocator) Free(e Extent) error {
	if !e.Within(len(a.lists), a.blocks) {
		return fmt.Errorf("extent at block %d of segment %d is beyond the end", e.First.Start, e.Segment)
	}
	for r := range e.Runs() {
		joined, were := a.lists[e.Segment].Add(r)
		if were > 0 {
			return fmt.Errorf("blocks %d to %d of segment %d are freed twice", r.Start, r.End(), e.Segment)
		}
		sum := &a.rooms[e.Segment]
		*sum = room{sum.free + r.Len, max(sum.longest, joined.Len)}
		a.used -= int64(r.Len)
	}
	return nil
}
