package chunkstore

import (
	"cmp"

	"rfs/internal/base/spare"
)

// defaultCapacity returns how much of a disk's available bytes a target takes. The rest is for its index.
func defaultCapacity(avail int64) int64 { return avail / 20 * 19 }

func (s *Store) setCapacity(bytes int64) {
	s.capacity = bytes - bytes%s.id.SegmentSize
	s.reserve = cmp.Or(s.o.Reserve, spare.Bytes(s.capacity))
}

// grow implements Options.Grow. It ignores a gain of under 2%, since each change of the capacity can move slots.
func (s *Store) grow() {
	disk, err := s.o.FS.Usage(s.o.Dir)
	if err != nil {
		return // Stat reports that
	}
	id := s.id
	id.Capacity = defaultCapacity(disk.Avail + s.onDisk())
	if id.Capacity -= id.Capacity % id.SegmentSize; id.Capacity <= s.capacity+s.capacity/50 {
		return
	}
	if err := writeIdentity(s.o, id); err != nil {
		s.log.Warn("the target's disk has more space, but its capacity was not raised", "err", err)
		return
	}
	s.log.Info("the target's disk has more space", "was", s.capacity, "capacity", id.Capacity)
	s.id = id
	s.setCapacity(id.Capacity)
}

// onDisk returns the space that the segments take. The disk counts the free extents of preallocated ones as used,
// except for the holes. The caller holds allocMu, or is the store's only user.
func (s *Store) onDisk() int64 {
	if s.sparse {
		return s.alloc.Used() * blockSize
	}
	return int64(len(*s.segs.Load()))*s.id.SegmentSize - s.holeBytes.Load()
}
