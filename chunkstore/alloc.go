package chunkstore

import (
	"fmt"
	"math/bits"
)

// A buddyMap tracks the free extents of one segment (Knowlton, "A fast storage allocator", 1965). It keeps a bitmap of
// free, aligned extents for each order, and every free block belongs to exactly one such extent. A freed extent is
// merged with its buddy if the buddy is free too, and so on upwards.
type buddyMap struct {
	free  [maxOrder + 1][]uint64 // bit i: the extent of blocks [i<<order, (i+1)<<order) is free
	count [maxOrder + 1]uint32
	low   [maxOrder + 1]uint32 // index of the first word of free[order] that may have a bit set
}

// newBuddyMap returns a map for a segment of n blocks, none of them free. n must be a multiple of 1<<maxOrder.
func newBuddyMap(n uint32) *buddyMap {
	b := new(buddyMap)
	for o := range b.free {
		b.free[o] = make([]uint64, (n>>o+63)/64)
	}
	return b
}

func (b *buddyMap) has(order uint8, i uint32) bool { return b.free[order][i/64]&(1<<(i%64)) != 0 }

func (b *buddyMap) set(order uint8, i uint32) {
	b.free[order][i/64] |= 1 << (i % 64)
	b.count[order]++
	b.low[order] = min(b.low[order], i/64)
}

func (b *buddyMap) clear(order uint8, i uint32) {
	b.free[order][i/64] &^= 1 << (i % 64)
	b.count[order]--
}

// takeLowest removes and returns the lowest free extent of exactly the given order.
// There must be one.
func (b *buddyMap) takeLowest(order uint8) uint32 {
	w := b.low[order]
	for b.free[order][w] == 0 {
		w++
	}
	b.low[order] = w
	i := w*64 + uint32(bits.TrailingZeros64(b.free[order][w]))
	b.clear(order, i)
	return i
}

// release frees the extent at block, and returns its order after merging it with free buddies.
func (b *buddyMap) release(block uint32, order uint8) (uint8, error) {
	i := block >> order
	for o := order; o <= maxOrder; o++ {
		if b.has(o, i>>(o-order)) {
			return 0, fmt.Errorf("extent of order %d at block %d freed twice", order, block)
		}
	}
	for order < maxOrder && b.has(order, i^1) {
		b.clear(order, i^1)
		i >>= 1
		order++
	}
	b.set(order, i)
	return order, nil
}

// carve allocates the extent at block, which must be free. It splits a larger free extent if necessary.
func (b *buddyMap) carve(block uint32, order uint8) error {
	o := order
	for o <= maxOrder && !b.has(o, block>>o) {
		o++
	}
	if o > maxOrder {
		return fmt.Errorf("extent of order %d at block %d is in use", order, block)
	}
	b.clear(o, block>>o)
	for o > order {
		o--
		b.set(o, block>>o^1)
	}
	return nil
}

// smallOrder is the highest order of small extents, which are written through the page cache.
const smallOrder = 4

// An allocator allocates extents from the lowest segment that has one, so that
// segments fill up one after the other. It is not safe for concurrent use.
//
// As long as there are enough segments, small and large extents are kept in separate ones. The reason is that a
// buffered write locks the file, and so waits for all O_DIRECT writes in flight to that file.
type allocator struct {
	blocks uint32 // blocks per segment
	segs   []*buddyMap
	// hasFree[o] has bit s set while segment s has a free extent of order o.
	hasFree [maxOrder + 1][]uint64
	// smallExtents[s] counts the allocated small extents of segment s. The bitmap withSmall marks the segments that
	// have any, and the bitmap empty marks the segments in which nothing is allocated.
	smallExtents     []uint32
	withSmall, empty []uint64
	used             int64 // bytes in allocated extents
}

// grow adds a segment, all of it free.
func (a *allocator) grow() {
	b := newBuddyMap(a.blocks)
	for i := range a.blocks >> maxOrder {
		b.set(maxOrder, i)
	}
	a.segs = append(a.segs, b)
	a.smallExtents = append(a.smallExtents, 0)
	if len(a.withSmall)*64 < len(a.segs) {
		a.withSmall, a.empty = append(a.withSmall, 0), append(a.empty, 0)
		for o := range a.hasFree {
			a.hasFree[o] = append(a.hasFree[o], 0)
		}
	}
	a.updateSets(uint32(len(a.segs) - 1))
}

// updateSets brings hasFree, withSmall and empty up to date with segment s.
func (a *allocator) updateSets(s uint32) {
	set := func(b []uint64, on bool) {
		if on {
			b[s/64] |= 1 << (s % 64)
		} else {
			b[s/64] &^= 1 << (s % 64)
		}
	}
	for o, n := range a.segs[s].count {
		set(a.hasFree[o], n > 0)
	}
	set(a.withSmall, a.smallExtents[s] > 0)
	set(a.empty, a.segs[s].count[maxOrder] == a.blocks>>maxOrder)
}

// account updates the totals after an extent was allocated (inUse is true) or freed (inUse is false).
func (a *allocator) account(e extent, inUse bool) {
	n, size := uint32(1), e.size()
	if !inUse {
		n, size = -n, -size
	}
	a.used += size
	if e.order <= smallOrder {
		a.smallExtents[e.seg] += n
	}
	a.updateSets(e.seg)
}

// alloc returns an extent of the given order, or false if there is none. If apart is set, it never puts a small and a
// large extent into the same segment.
func (a *allocator) alloc(order uint8, apart bool) (e extent, ok bool) {
	switch {
	case !apart:
		return a.allocIn(order, func(int) uint64 { return ^uint64(0) })
	case order > smallOrder:
		return a.allocIn(order, func(w int) uint64 { return ^a.withSmall[w] })
	}
	if e, ok = a.allocIn(order, func(w int) uint64 { return a.withSmall[w] }); !ok {
		e, ok = a.allocIn(order, func(w int) uint64 { return a.empty[w] })
	}
	return e, ok
}

// allocIn allocates from the segments that a bitmap selects; set(w) returns word w of the bitmap. It splits the
// smallest free extent that is large enough.
func (a *allocator) allocIn(order uint8, set func(w int) uint64) (extent, bool) {
	for o := order; o <= maxOrder; o++ {
		for w, word := range a.hasFree[o] {
			if word &= set(w); word == 0 {
				continue
			}
			s := uint32(w*64 + bits.TrailingZeros64(word))
			b := a.segs[s]
			block := b.takeLowest(o) << o
			for split := o; split > order; {
				split--
				b.set(split, block>>split^1)
			}
			e := extent{seg: s, block: block, order: order}
			a.account(e, true)
			return e, true
		}
	}
	return extent{}, false
}

func (a *allocator) free(e extent) error {
	if int(e.seg) >= len(a.segs) {
		return fmt.Errorf("segment %d of %d", e.seg, len(a.segs))
	}
	if _, err := a.segs[e.seg].release(e.block, e.order); err != nil {
		return fmt.Errorf("segment %d: %w", e.seg, err)
	}
	a.account(e, false)
	return nil
}

// markUsed marks an extent as allocated. Open calls it for each extent in the index.
func (a *allocator) markUsed(e extent) error {
	if int(e.seg) >= len(a.segs) || e.block+e.blocks() > a.blocks {
		return fmt.Errorf("extent of order %d at block %d of segment %d: there are %d segments of %d blocks",
			e.order, e.block, e.seg, len(a.segs), a.blocks)
	}
	if err := a.segs[e.seg].carve(e.block, e.order); err != nil {
		return fmt.Errorf("segment %d: %w", e.seg, err)
	}
	a.account(e, true)
	return nil
}
