package chunkstore

import (
	"fmt"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
)

// allocate returns an extent of the given order. Only privileged callers may use the reserve.
func (s *Store) allocate(order uint8, privileged bool) (extent, error) {
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	size := extent{order: order}.size()
	limit := s.capacity
	if !privileged {
		limit -= s.reserve
	}
	if s.alloc.used+size > limit {
		return extent{}, s.spaceError()
	}
	if err := s.probeDisk(size, privileged); err != nil {
		return extent{}, err
	}
	e, ok := s.alloc.alloc(order, !s.noNewSegment)
	var err error
	if !ok && int64(len(s.alloc.segs)+1)*s.id.SegmentSize <= s.capacity {
		err = s.addSegment()
		s.noNewSegment = err != nil
		e, ok = s.alloc.alloc(order, !s.noNewSegment)
	}
	if !ok {
		e, ok = s.alloc.alloc(order, false)
	}
	switch {
	case ok:
		return e, nil
	case err != nil:
		return extent{}, err
	}
	return extent{}, s.spaceError()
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
	return fmt.Errorf("target %s: %d of %d bytes used, %d reserved: %w", s.o.Dir, s.alloc.used, s.capacity, s.reserve, rfs.ErrNoSpace)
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
func (s *Store) unallocate(e extent) {
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	if err := s.alloc.free(e); err != nil {
		s.fail(err)
	}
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

// Stat returns the space of the target.
func (s *Store) Stat() (Usage, error) {
	if err := s.usable(); err != nil {
		return Usage{}, err
	}
	disk, err := s.o.FS.Usage(s.o.Dir)
	if err != nil {
		return Usage{}, diskError("stat target "+s.o.Dir, err)
	}
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	u := Usage{Capacity: s.capacity, Used: s.alloc.used, Reserve: s.reserve, Segments: len(s.alloc.segs)}
	u.Free = u.Capacity - u.Used - u.Reserve
	if s.o.MinAvail >= 0 {
		avail := disk.Avail - s.o.MinAvail
		if !s.sparse { // the disk counts the free extents of preallocated segments as used
			avail += int64(u.Segments)*s.id.SegmentSize - u.Used
		}
		u.Free = min(u.Free, avail)
		if s.diskFull = disk.Avail < s.o.MinAvail; s.diskFull { // Put refuses everything then
			u.Free = 0
		}
	}
	u.Free = max(u.Free, 0)
	s.dropMu.Lock()
	u.Pending, u.Held = s.pending, s.heldBytes
	s.dropMu.Unlock()
	return u, nil
}
