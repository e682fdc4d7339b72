package soft

import (
	"sync"
	"syscall"

	"rfs/verbs"
)

// SRQ is a shared receive queue. With a provider's CreateQP it implements verbs.SRQProvider.
type SRQ struct {
	mu          sync.Mutex
	ring        []receive
	head, count int
}

type receive struct {
	id  uint64
	sge verbs.SGE
}

// NewSRQ returns a queue for exactly depth receives.
func NewSRQ(depth int) *SRQ { return &SRQ{ring: make([]receive, depth)} }

// PostRecv implements verbs.SRQProvider.
func (s *SRQ) PostRecv(wr []verbs.RecvWR, sge []verbs.SGE) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range wr {
		switch {
		case wr[i].NumSGE != 1 || i >= len(sge):
			return i, syscall.EINVAL
		case s.count == len(s.ring):
			return i, syscall.ENOMEM
		}
		s.ring[(s.head+s.count)%len(s.ring)] = receive{wr[i].ID, sge[i]}
		s.count++
	}
	return len(wr), nil
}

// Take removes the oldest receive, for a message that begins to arrive. It reports false if there is none.
func (s *SRQ) Take() (id uint64, sge verbs.SGE, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count == 0 {
		return 0, sge, false
	}
	r := s.ring[s.head]
	s.head = (s.head + 1) % len(s.ring)
	s.count--
	return r.id, r.sge, true
}

// Destroy implements verbs.SRQProvider.
func (s *SRQ) Destroy() error { return nil }
