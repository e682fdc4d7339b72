package chunkstore

import (
	"fmt"

	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
)

// Buffered writes have lane 0 of the allocator, because each waits for all direct writes to its file. Direct writes
// share one lane, or take turns among serialLanes where the file system lets only one at a time into a file.
const serialLanes = 8

// allocate returns an extent for a payload, and in format 1 for the header of a record of recLen bytes. Only privileged
// callers may use the reserve.
func (s *Store) allocate(payload, recLen int, privileged bool) (space.Extent, error) {
	e, err := s.takeExtent(payload, recLen, privileged)
	if e.First.Len > 0 {
		s.claim(s.segment(e.Segment))
	}
	return e, err
}

// takeExtent is the part of allocate that runs under the allocator's lock.
func (s *Store) takeExtent(payload, recLen int, privileged bool) (space.Extent, error) {
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	n := uint32(roundToBlocks(payload) / blockSize)
	if s.alloc.Aligned() {
		n = 1 << extentOrder(payload, recLen)
	}
	size := int64(n) * blockSize
	limit := s.capacity
	if !privileged {
		limit -= s.reserve
	}
	if n > 0 && s.alloc.Used()*blockSize+size > limit {
		return space.Extent{}, s.spaceError()
	}
	if err := s.probeDisk(max(size, blockSize), privileged); err != nil || n == 0 {
		return space.Extent{}, err
	}
	lane := 0
	if size > directMin {
		s.lastLane = s.lastLane%s.largeLanes + 1
		lane = s.lastLane
	}
	e, ok := s.alloc.Take(n, lane)
	if !ok && s.noNewSegment {
		e, ok = s.alloc.TakeAnywhere(n)
	}
	var err error
	if !ok && int64(len(*s.segs.Load())+1)*s.id.SegmentSize <= s.capacity {
		s.growing.Store(new(s.allocation()))
		err = s.addSegment(s.alloc.Aligned())
		s.growing.Store(nil)
		s.noNewSegment = err != nil
		e, ok = s.alloc.Take(n, lane)
	}
	if !ok {
		e, ok = s.alloc.TakeAnywhere(n)
	}
	switch {
	case ok:
		return e, nil
	case err != nil:
		return space.Extent{}, err
	}
	return space.Extent{}, s.spaceError()
}

// spaceError returns the error for an allocation that found no free extent. It is errPending if a Sync would free
// space.
func (s *Store) spaceError() error {
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	switch {
	case s.pending > 0:
		return errPending
	case s.heldBytes > 0:
		pause.Signal(s.crowded)
		return fmt.Errorf("target %s: overwritten versions take the space until the other targets have synced: %w", s.o.Dir, rfs.ErrUnavailable)
	}
	return fmt.Errorf("target %s: %d of %d bytes used, %d reserved: %w", s.o.Dir, s.alloc.Used()*blockSize, s.capacity, s.reserve, rfs.ErrNoSpace)
}

// probeEvery is how many bytes are allocated between two checks of the disk's free space.
const probeEvery = 16 << 20

// probeDisk periodically checks the disk's free space, and refuses the allocation if there is too little. The
// allocator's own count is not enough, because other files, sparse segments and the index also fill the disk.
func (s *Store) probeDisk(size int64, privileged bool) error {
	if s.o.MinAvail < 0 {
		return nil
	}
	if s.sinceProbe += size; s.sinceProbe > probeEvery || s.diskFull {
		s.sinceProbe = 0
		u, err := s.o.FS.Usage(s.o.Dir)
		if err != nil {
			return diskError("allocate", err)
		}
		s.diskFull = u.Avail < s.o.MinAvail
		if privileged && u.Avail >= s.o.MinAvail/4 {
			return nil
		}
	}
	if s.diskFull {
		return fmt.Errorf("target %s: the disk has less than %d bytes available: %w: free some, or drain the target",
			s.o.Dir, s.o.MinAvail, rfs.ErrNoSpace)
	}
	return nil
}

// unallocate frees an extent that never had an index entry.
func (s *Store) unallocate(e space.Extent) { _ = s.freeExtents([]drop{{ext: e}}) }

// freeExtents gives extents back to the allocator. An error has put the store out of service.
func (s *Store) freeExtents(drops []drop) error {
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	for _, d := range drops {
		if err := s.alloc.Free(d.ext); err != nil {
			return s.failWith("free list", badIndex(s.o.Dir, err))
		}
	}
	return nil
}

// Usage is the space of a target, in bytes.
type Usage struct {
	Capacity int64 `json:"capacity"`
	Used     int64 `json:"used"` // allocated extents, including Pending and Held
	// Free is the space left for Put: Capacity less Used and Reserve, or the free
	// space of the disk if that is less.
	Free     int64 `json:"free"`
	Reserve  int64 `json:"reserve"`
	Pending  int64 `json:"pending"` // the part of Used that the next Sync frees
	Held     int64 `json:"held"`    // the part of Used whose successors may not be durable on all targets yet
	Segments int   `json:"segments"`
}

// MinAvail is the default of Options.MinAvail on a disk of that size.
func MinAvail(disk vfs.Usage) int64 { return min(disk.Total/100, 256<<20) }

// An allocation is what Stat needs from under allocMu.
type allocation struct {
	Usage
	onDisk int64
}

// allocation is called with allocMu held.
func (s *Store) allocation() allocation {
	return allocation{Usage{Capacity: s.capacity, Used: s.alloc.Used() * blockSize, Reserve: s.reserve, Segments: len(*s.segs.Load())}, s.onDisk()}
}

// Stat returns the space of the target. It does not wait while the disk makes a new segment, so that one slow disk does
// not delay the heartbeat of a whole server.
func (s *Store) Stat() (Usage, error) {
	if err := s.usable(); err != nil {
		return Usage{}, err
	}
	disk, err := s.o.FS.Usage(s.o.Dir)
	if err != nil {
		return Usage{}, diskError("stat target "+s.o.Dir, err)
	}
	isFull := s.o.MinAvail >= 0 && disk.Avail < s.o.MinAvail
	var a allocation
	if held := s.growing.Load(); held != nil {
		a = *held
	} else {
		s.allocMu.Lock()
		defer s.allocMu.Unlock()
		a, s.diskFull = s.allocation(), isFull
	}
	u := a.Usage
	u.Free = u.Capacity - u.Used - u.Reserve
	if isFull { // Put refuses everything then
		u.Free = 0
	} else if s.o.MinAvail >= 0 {
		u.Free = min(u.Free, disk.Avail-s.o.MinAvail+a.onDisk-u.Used)
	}
	u.Free = max(u.Free, 0)
	s.dropMu.Lock()
	u.Pending, u.Held = s.pending, s.heldBytes
	s.dropMu.Unlock()
	return u, nil
}
