// Package bloom implements Bloom filters that grow: compact sets that can tell when a value is definitely absent.
//
//	a set  = parts; the first has room for as many members as expected, each new one for three times as many as all
//	       before
//	a part = 10 bits a member, of which each member sets 6
package bloom

// A Set is a set of 64-bit hashes. A nil Set never reports a hash as absent.
type Set struct {
	first int // capacity of the first part, in members
	parts [][]uint64
	free  int // unused capacity of the last part, in members
}

const (
	bits   = 10 // per member
	probes = 6
)

// New returns an empty set, sized for the expected number of members.
func New(members int) *Set { return &Set{first: members} }

// Capacity returns the set's allocated capacity in members, at 1.25 bytes each.
func (s *Set) Capacity() (n int) {
	if s == nil {
		return 0
	}
	for _, p := range s.parts {
		n += len(p) * 64 / bits
	}
	return n
}

// Add adds a member.
func (s *Set) Add(h uint64) {
	if !s.Lacks(h) {
		return
	}
	if s.free == 0 {
		s.free = max(s.first, 3*s.Capacity(), 64)
		s.parts = append(s.parts, make([]uint64, (s.free*bits+63)/64))
	}
	s.free--
	p := s.parts[len(s.parts)-1]
	probe(h, func(at uint64) bool {
		p[at/64%uint64(len(p))] |= 1 << (at % 64)
		return true
	})
}

// Lacks reports whether h is definitely not a member. It returns false for about 2% of non-members, too.
func (s *Set) Lacks(h uint64) bool {
	if s == nil {
		return false
	}
	for _, p := range s.parts {
		if probe(h, func(at uint64) bool { return p[at/64%uint64(len(p))]&(1<<(at%64)) != 0 }) {
			return false
		}
	}
	return true
}

// probe calls do with each bit position of h. It stops and returns false as soon as do returns false.
func probe(h uint64, do func(at uint64) bool) bool {
	h = (h ^ h>>33) * 0xff51afd7ed558ccd // mix the bits, because members may be similar
	h = (h ^ h>>33) * 0xc4ceb9fe1a85ec53
	h ^= h >> 33
	step := h>>32 | h<<32 | 1
	for range probes {
		if !do(h) {
			return false
		}
		h += step
	}
	return true
}
