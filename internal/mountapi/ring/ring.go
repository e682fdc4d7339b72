package ring

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// A Ring is the program's end of a ring. One goroutine at a time may use it.
type Ring struct {
	Shared
	of          *Session
	id          uint32
	memory      []byte
	bell        int    // the eventfd
	added, read uint32 // counts of requests and of completions
}

// NewRing returns a ring with a number of entries, which is a power of two up to MaxEntries.
func (s *Session) NewRing(entries int) (*Ring, error) {
	id, memory, fds, err := s.share(Order{Kind: NewRing, Size: uint64(entries)}, Size(entries), 2)
	if err != nil {
		return nil, fmt.Errorf("make a ring of %d entries: %w", entries, err)
	}
	return &Ring{Shared: Lay(memory, entries), of: s, id: id, memory: memory, bell: fds[0]}, nil
}

// Close cancels the requests under way, waits for their end, and unmaps the ring.
func (r *Ring) Close() error { return errors.Join(r.of.free(r.id, r.memory), unix.Close(r.bell)) }

// Pending returns how many requests were added whose completions Next has not returned.
func (r *Ring) Pending() int { return int(r.added - r.read) }

// Add puts a request into the ring. Pending must be less than the number of entries.
func (r *Ring) Add(q Request) {
	r.Requests[r.added%uint32(len(r.Requests))] = q
	r.added++
}

// Submit hands the added requests to the mount.
func (r *Ring) Submit() {
	if r.Submitted.Store(r.added); r.Asleep.Swap(0) != 0 {
		_, _ = unix.Write(r.bell, wakeUp[:])
	}
}

// wakeUp is the number that Submit adds to the eventfd; any above 0 will do. A local variable would be allocated on the
// heap in builds with the race detector.
var wakeUp = [8]byte{1}

// Wait blocks until n completions are available from Next.
func (r *Ring) Wait(n int) error {
	for gone := false; ; {
		gone = gone || r.Ended.Load() != 0
		seen := r.Completed.Load()
		switch {
		case int(seen-r.read) >= n:
			return nil
		case gone:
			return ErrEnded
		}
		r.WakeAt.Store(r.read + uint32(n))
		r.Waiting.Store(1)
		gone = r.sleep(seen) && r.of.hungUp()
	}
}

// Next returns the next completion, if there is one.
func (r *Ring) Next() (c Completion, ok bool) {
	if ok = r.Completed.Load() != r.read; ok {
		c = r.Completions[r.read%uint32(len(r.Completions))]
		r.read++
	}
	return c, ok
}

// Do submits one request to a ring that has no others, and returns its completion.
func (r *Ring) Do(q Request) (Completion, error) {
	q.Flags |= Last
	r.Add(q)
	r.Submit()
	err := r.Wait(1)
	c, _ := r.Next()
	return c, err
}
