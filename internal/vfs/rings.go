package vfs

import (
	"slices"
	"sync"

	"rfs/internal/host"
	"rfs/internal/vfs/uring"
)

// MaxRings is the number of rings that a queue may have. A ring in use occupies one thread.
const MaxRings = 8

// streamRead is the length in bytes from which a read takes so long that it should not hold up small ones.
const streamRead = 128 << 10

// rings are the io_urings of one disk. A batch borrows a ring for one system call, so there is no hand-over to another
// thread, and several processors can submit at once. Rings are created as they are needed.
//
// While all rings are busy, batches wait in line. The first inherits the next free ring, and submits the reads of those
// behind it with its own. Under load even single reads thus share system calls and threads.
//
// Streams use at most half of the rings, and never wait for one: a blocking call costs little beside their transfer.
type rings struct {
	node   host.NUMANode
	memory Memory // nil if nothing is to be registered

	mu      sync.Mutex
	idle    []*ring
	busy    int
	limit   int // MaxRings; fewer from when the kernel refuses one more until all are idle; 0 after close
	waiting []*Batch
}

type ring struct {
	*uring.Ring
	mapped int64    // the size of the memory at the last attempt to register it
	riders []*Batch // the waiting batches that the current user has taken along
}

// newRings creates the first ring at once, to find out whether the kernel allows it.
func newRings(node host.NUMANode, memory Memory) (*rings, error) {
	s := &rings{node: node, memory: memory, limit: MaxRings}
	if err := s.add(); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *rings) add() (err error) {
	r := new(ring)
	if s.node.Allocate(func() { r.Ring, err = uring.New() }); err == nil {
		s.idle = append(s.idle, r)
	}
	return err
}

// read runs b.ops. It leaves them untouched after close, and for a stream that gets no ring.
func (s *rings) read(b *Batch) {
	r := s.acquire(b)
	if r == nil {
		return
	}
	s.register(r)
	r.Read(b.ops)
	for _, rider := range r.riders {
		rider.turn.Done()
	}
	r.riders = r.riders[:0]
	s.release(r)
}

// acquire returns a ring, or nil if b has nothing more to submit.
func (s *rings) acquire(b *Batch) *ring {
	stream := len(b.ops) <= fewReads && slices.ContainsFunc(b.ops, func(op *uring.Op) bool { return len(op.Buf) >= streamRead })
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.limit == 0 || stream && s.busy >= s.limit/2 {
		return nil
	}
	if len(s.idle) == 0 && s.busy < s.limit && s.add() != nil {
		s.limit = s.busy
	}
	if len(s.idle) == 0 {
		return s.wait(b)
	}
	r := s.idle[len(s.idle)-1]
	s.idle = s.idle[:len(s.idle)-1]
	s.busy++
	return r
}

// wait puts b in line. If b inherits a ring, wait adds the reads of the next batches to b.ops. s.mu is held, except
// during the wait.
func (s *rings) wait(b *Batch) *ring {
	b.ring = nil
	b.turn.Add(1)
	s.waiting = append(s.waiting, b)
	s.mu.Unlock()
	b.turn.Wait()
	s.mu.Lock()
	r := b.ring
	if r == nil {
		return nil
	}
	for _, next := range s.waiting {
		if len(b.ops)+len(next.ops) > uring.Entries {
			break
		}
		b.ops, r.riders = append(b.ops, next.ops...), append(r.riders, next)
	}
	s.waiting = slices.Delete(s.waiting, 0, len(r.riders))
	return r
}

func (s *rings) release(r *ring) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) > 0 {
		heir := s.waiting[0]
		s.waiting = slices.Delete(s.waiting, 0, 1)
		heir.ring = r
		heir.turn.Done()
		return
	}
	s.busy--
	s.idle = append(s.idle, r)
	switch {
	case s.limit == 0:
		s.closeIdle()
	case s.busy == 0:
		s.limit = MaxRings
	}
}

// register registers the memory with r if it has grown.
func (s *rings) register(r *ring) {
	if s.memory == nil || s.memory.Mapped() == r.mapped {
		return
	}
	r.mapped = s.memory.Mapped()
	var chunks [][]byte
	s.memory.Chunks(func(mem []byte) { chunks = append(chunks, mem) })
	_ = r.Register(chunks) // without it the kernel pins the pages for each read
}

func (s *rings) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limit = 0
	s.closeIdle()
}

func (s *rings) closeIdle() {
	for _, r := range s.idle {
		_ = r.Close() // it fails only for a bad argument
	}
	s.idle = nil
}
