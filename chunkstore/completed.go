package chunkstore

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
)

// completed remembers recently committed writes. It is a hash table of tags, keyed by the (session, Seq) pair that
// identifies a write; a collision replaces the older entry. The table is also stored in the index.
type completed struct {
	mu   sync.Mutex
	tags [1 << 16]rfs.Tag
}

func hashWrite(t rfs.Tag) uint16 {
	return uint16((uint64(t.Session)<<32 | uint64(t.Seq)) * 0x9e3779b97f4a7c15 >> 48)
}

// noteComplete records a complete write, in memory and in c.
func (s *Store) noteComplete(c *change, tag rfs.Tag) {
	h, v := hashWrite(tag), [rfs.TagSize]byte{}
	rfs.PutTag(v[:], tag)
	c.set([]byte{keyCompleted, byte(h >> 8), byte(h)}, v[:])
	s.completed.mu.Lock()
	defer s.completed.mu.Unlock()
	s.completed.tags[h] = tag
}

// forgetComplete takes noteComplete back, unless one of the shard's remaining records has the same write.
func (s *Store) forgetComplete(c *change, tag rfs.Tag, left []record) {
	if slices.ContainsFunc(left, func(r record) bool { return r.complete() && isSameWrite(r.tag(), tag) }) {
		return
	}
	s.completed.mu.Lock()
	defer s.completed.mu.Unlock()
	if h := hashWrite(tag); s.completed.tags[h] == tag {
		s.completed.tags[h] = rfs.Tag{}
		c.delete([]byte{keyCompleted, byte(h >> 8), byte(h)})
	}
}

func isSameWrite(a, b rfs.Tag) bool { return a.Session == b.Session && a.Seq == b.Seq }

// WasComplete reports whether the write that tag identifies was committed here, even if it was committed under a lower
// tag or has been overwritten or truncated since. The store remembers some tens of thousands of writes, but not those
// that Drop, DropShard or a crash has removed: their slot may have given them up.
func (s *Store) WasComplete(tag rfs.Tag) bool {
	s.completed.mu.Lock()
	defer s.completed.mu.Unlock()
	c := s.completed.tags[hashWrite(tag)]
	// Seq wraps around after 2^32 writes. That takes more than an hour, so the time tells the two writes apart.
	return isSameWrite(c, tag) && hlc.Time(tag.HLC).Sub(hlc.Time(c.HLC)) < time.Hour
}

func (s *Store) loadCompleted() (failed error) {
	for k, v := range s.entries(ofKind(keyCompleted), &failed) {
		if len(k) != 3 || len(v) != rfs.TagSize {
			return fmt.Errorf("index key %x with %d bytes is no complete write", k, len(v))
		}
		s.completed.tags[be.Uint16(k[1:])] = rfs.GetTag(v)
	}
	return failed
}
