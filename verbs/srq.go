package verbs

import (
	"errors"
	"fmt"
	"sync"
)

// SRQ is a shared receive queue. A message to any of its queue pairs takes the next receive, and QPNum of the
// completion names the queue pair. PostRecv may be called from any goroutine.
//
// A queue pair that fails leaves the posted receives to the others. A receive that it has already taken may never
// complete: drivers drop the completions of a queue pair that is closed, and not all of them raise EventLastWQE. The
// memory of such a receive is free only when the SRQ is closed.
type SRQ struct {
	pd    *PD
	cq    *CQ
	depth int
	qps   int // guarded by pd.c.mu

	mu     sync.RWMutex // held for writing by Close
	srq    SRQProvider
	closed bool
}

// CreateSRQ makes a shared queue for depth receives of one element each, which complete in cq. The error wraps
// errors.ErrUnsupported if the device or its provider has no such queues.
func (p *PD) CreateSRQ(cq *CQ, depth int) (*SRQ, error) {
	c := p.c
	c.mu.Lock()
	defer c.mu.Unlock()
	sharer, ok := p.pd.(Sharer)
	switch {
	case !ok || c.attr.MaxSRQ == 0:
		return nil, fmt.Errorf("verbs: %s has no shared receive queues: %w", c.name, errors.ErrUnsupported)
	case cq == nil || cq.c != c:
		return nil, errors.New("verbs: a shared receive queue needs a completion queue of its own device")
	case p.closed || cq.closed:
		return nil, ErrClosed
	case depth < 1 || depth > c.attr.MaxSRQWR:
		return nil, fmt.Errorf("verbs: a shared queue of %d receives: %s has 1 to %d", depth, c.name, c.attr.MaxSRQWR)
	}
	if err := cq.holds(depth); err != nil {
		return nil, err
	}
	srq, err := sharer.CreateSRQ(depth)
	if err != nil {
		return nil, fmt.Errorf("verbs: create a shared queue of %d receives on %s: %w", depth, c.name, err)
	}
	s := &SRQ{pd: p, cq: cq, depth: depth, srq: srq}
	s.reserve(1)
	return s, nil
}

// reserve is like that of a QP.
func (s *SRQ) reserve(sign int) {
	s.pd.srqs += sign
	s.cq.srqs += sign
	s.cq.reserved += sign * s.depth
}

// PostRecv posts receives in order, like QP.PostSend.
func (s *SRQ) PostRecv(wr []RecvWR, sge []SGE) (int, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, ErrClosed
	}
	posted, err := s.srq.PostRecv(wr, sge)
	if err != nil {
		return posted, fmt.Errorf("verbs: post to a shared receive queue of %s: %w", s.pd.c.name, err)
	}
	return posted, nil
}

// Close destroys the queue, whose receives then never complete. It fails with ErrBusy while queue pairs use it.
func (s *SRQ) Close() error {
	c := s.pd.c
	c.mu.Lock()
	defer c.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	if err := busy("shared receive queue of "+c.name, s.qps, "queue pairs"); err != nil {
		return err
	}
	if err := s.srq.Destroy(); err != nil {
		return fmt.Errorf("verbs: destroy a shared receive queue of %s: %w", c.name, err)
	}
	s.closed = true
	s.reserve(-1)
	return nil
}
