package chunkstore

import (
	"fmt"

	"rfs/chunkstore/internal/space"
)

// The index of format 2 has each segment's free list as of the last checkpoint. These lists follow the log and not the
// allocator, so they count a block as used exactly while a version in the index has it. The allocator also holds the
// blocks of writes in flight, and of drops that are not durable yet.

func freeListKey(segment uint32) []byte { return be.AppendUint32([]byte{keyFreeList}, segment) }

// storedFreeList returns a segment's list as of the last checkpoint.
func (s *Store) storedFreeList(segment uint32) (space.FreeList, error) {
	b, err := s.get(freeListKey(segment))
	if b == nil {
		return space.AllFree(s.segmentBlocks()), err
	}
	return space.ParseFreeList(b, s.segmentBlocks())
}

// changedFreeLists applies the ops of c to the stored lists, and returns those that they touch.
func (s *Store) changedFreeLists(c change) (_ map[uint32]space.FreeList, err error) {
	lists := map[uint32]space.FreeList{}
	for o := range c.ops() {
		if o.kind != opTake && o.kind != opFree {
			continue
		}
		e := space.Extent{Segment: be.Uint32(o.key), More: o.value}
		if err := s.checkExtent(e); err != nil {
			return nil, err
		}
		l, loaded := lists[e.Segment]
		if !loaded {
			if l, err = s.storedFreeList(e.Segment); err != nil {
				return nil, err
			}
		}
		for r := range e.Runs() {
			if o.kind == opTake {
				l.Remove(r)
			} else {
				l.Add(r)
			}
		}
		lists[e.Segment] = l
	}
	return lists, nil
}

// loadFreeLists fills the allocator from the stored lists and the ops since the last checkpoint.
func (s *Store) loadFreeLists(since change) (failed error) {
	for k, v := range s.entries(ofKind(keyFreeList), &failed) {
		if len(k) != 5 || int(be.Uint32(k[1:])) >= len(*s.segs.Load()) {
			return fmt.Errorf("free list %x: %w", k[1:], errNoSegment)
		}
		l, err := space.ParseFreeList(v, s.segmentBlocks())
		if err != nil {
			return err
		}
		s.alloc.SetList(be.Uint32(k[1:]), l)
	}
	if failed != nil {
		return failed
	}
	lists, err := s.changedFreeLists(since)
	for seg, l := range lists {
		s.alloc.SetList(seg, l)
	}
	return err
}

// usedRuns collects the extents that a scan of the index finds, by segment.
type usedRuns map[uint32][]space.Run

func (u usedRuns) add(e space.Extent) {
	for r := range e.Runs() {
		u[e.Segment] = append(u[e.Segment], r)
	}
}

// deriveFreeLists fills the allocator with all blocks that are not used.
func (s *Store) deriveFreeLists(used usedRuns) error {
	for seg, runs := range used {
		l, err := space.Complement(runs, s.segmentBlocks())
		if err != nil {
			return fmt.Errorf("segment %d: %w", seg, err)
		}
		s.alloc.SetList(seg, l)
	}
	return nil
}
