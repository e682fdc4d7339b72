// Package srq is the shared receive queue of the software providers of verbs.
package srq

import (
	"sync"
	"syscall"

	"rfs/verbs"
)

// A Queue is a shared receive queue. With a provider's CreateQP it implements verbs.SRQProvider.
type Queue struct {
	mu          sync.Mutex
	ring        []receive
	head, count int
}

type receive struct {
	id  uint64
	sge verbs.SGE
}

// New returns a queue for exactly depth receives.
func New(depth int) *Queue { return &Queue{ring: make([]receive, depth)} }

// PostRecv implements verbs.SRQProvider.
func (s *Queue) PostRecv(wr []verbs.RecvWR, sge []verbs.SGE) (int, error) {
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
func (s *Queue) Take() (id uint64, sge verbs.SGE, ok bool) {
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
func (s *Queue) Destroy() error { return nil }
