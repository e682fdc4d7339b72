package diskcache

import (
	"encoding/binary"
	"time"
)

// A store with free space admits every piece. A full store prefers to keep its contents, because LRU replacement gains
// nothing for a scan, or for training epochs over more data than fits. It evicts its least recently used segment only
// for a piece that has missed three times since that segment was last used. An epoch reads each piece once, so it
// never causes an eviction. Two misses would not be enough, because the next epoch may read in a different order.
//
// Time is measured in missed bytes. One tick is the size of a segment.

const (
	// Two uses of a piece count separately only if they are at least apart ticks apart. Reads of its parts, or by
	// concurrent ranks, thus count as one use.
	apart = 2
	// A segment counts as used once 1/useShare of its bytes have been read. Otherwise a few hot pieces in each
	// segment would pin all of them.
	useShare = 8
	// The store remembers one miss for every missBytes of its size.
	missBytes = 64 << 10
	// fullTime is how long the store does not grow after its disk was full.
	fullTime = time.Minute
)

// admission tracks the store's used space and recent misses, which decide whether a piece is admitted.
type admission struct {
	used    int64 // the cost of the segments, and of the arrivals
	fits    int64 // the store's size when its disk ran full; the limit until fullEnd
	fullEnd time.Time

	clock  int64
	misses []miss // a hash table in which collisions overwrite; nil until the store is full
}

// A miss records the ticks of a piece's last two cache misses. A tick of 0 means no miss.
type miss struct{ tag, last, before uint32 }

// use is the access history of a segment.
type use struct {
	used    int64 // the time of the last use, on admission.clock
	round   uint32
	touched int64 // the cost of the pieces that were read in this round
}

// limit returns how many bytes the store may currently occupy. mu is held.
func (s *Store) limit() int64 {
	if time.Now().Before(s.admission.fullEnd) {
		return s.admission.fits
	}
	return s.cfg.Size
}

// noteHit notes the use of a piece. mu is held.
func (s *Store) noteHit(g *segment, r Request, at *pieceAddr) {
	if at.round != g.round+1 {
		at.round = g.round + 1
		s.index[r.Key] = *at
		g.touched += Cost(r.Size)
	}
	if g.touched < g.cost/useShare && !r.Insist {
		return
	}
	s.admission.clock++
	g.used, g.round, g.touched = s.admission.clock, g.round+1, 0
}

// admit notes a miss, and reports whether the piece gets space. mu is held.
func (s *Store) admit(r Request) bool {
	cost := Cost(r.Size)
	s.admission.clock += cost * int64(r.Len) / int64(r.Size)
	if s.admission.used+cost > s.limit() {
		before := s.noteMiss(r.Key)
		if before == 0 && !r.Insist {
			return false
		}
		for s.admission.used+cost > s.limit() {
			g := s.leastUsed()
			if g == nil || g.used >= before && !r.Insist {
				return false
			}
			s.counts.Evicted += int64(s.forget(g))
			s.push(job{do: func(w *writer) error { return w.remove(g) }})
		}
	}
	s.admission.used += cost
	return true
}

// noteMiss records a miss in a full store, and returns a time: the piece may evict the segments whose last use was
// before it. The caller holds mu.
func (s *Store) noteMiss(key Key) (before int64) {
	r := &s.admission
	if r.misses == nil {
		r.misses = make([]miss, max(s.cfg.Size/missBytes, 1<<12))
	}
	m, tag := &r.misses[binary.LittleEndian.Uint64(key[:])%uint64(len(r.misses))], binary.LittleEndian.Uint32(key[8:])
	if m.tag != tag {
		*m = miss{tag: tag}
	}
	now := uint32(r.clock / s.segmentSize)
	if now-m.last < apart {
		return 0
	}
	before = int64(m.before) * s.segmentSize
	m.last, m.before = now, m.last
	return before
}

// leastUsed returns the least recently used segment other than the open one, or nil. mu is held.
func (s *Store) leastUsed() (least *segment) {
	for _, g := range s.segments {
		if g != s.queue.open && (least == nil || g.used < least.used || g.used == least.used && g.number < least.number) {
			least = g
		}
	}
	return least
}

// forget removes a segment from the index, and returns the number of pieces removed. mu is held.
func (s *Store) forget(g *segment) (pieces int) {
	for _, key := range g.keys {
		if at, ok := s.index[key]; ok && at.segment == g.number {
			delete(s.index, key)
			pieces++
		}
	}
	delete(s.segments, g.number)
	s.admission.used -= g.cost
	return pieces
}
