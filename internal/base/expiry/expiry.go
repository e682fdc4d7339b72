// Package expiry finds out when the timeouts that a FUSE mount has given to its kernel are over.
//
// The kernel does not start a timeout when it gets the reply, but when the thread that asked runs again. On a busy
// machine that can take tens of milliseconds, so a client that knows nothing more has to add Lag to each timeout. But
// most threads soon send another request, which proves that they have run:
//
//	thread    LOOKUP ......... runs ... OPEN
//	mount     Mark, reply               Clear
//	timeout                    |--------------------|
//	recall                        Outlast ....|--------------------| over
package expiry

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Lag is the longest time that a thread is assumed to need before it takes a reply up.
const Lag = 90 * time.Millisecond

// Threads tracks the threads whose timeouts may not have started yet. All methods may be called concurrently.
type Threads struct {
	clock Clock
	ended atomic.Bool
	slots [256]slot
}

// A Clock is the kernel's coarse clock, by which it counts timeouts.
type Clock struct {
	Tick time.Duration
	Now  func() time.Duration // may stand still for several ticks
}

// A slot holds one marked thread. Another thread with the same slot displaces it.
type slot struct {
	tid atomic.Uint32 // 0 if no thread is marked; changes under mu

	mu          sync.Mutex
	first, last time.Time // the marks of the thread's current request
	lost        time.Time // the last mark that no request will clear
}

// New returns Threads for a kernel with the given clock.
func New(clock Clock) *Threads { return &Threads{clock: clock} }

// Mark must be called before a timeout is chosen for a thread's reply. It reports whether the thread was marked
// already. tid is 0 for a thread that the kernel cannot name.
func (t *Threads) Mark(tid uint32) (was bool) {
	s, now := t.slotOf(tid), time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if tid == 0 {
		s.lost = now
		return true
	}
	old := s.tid.Swap(tid)
	if old != tid {
		if s.first = now; old != 0 && s.last.After(s.lost) {
			s.lost = s.last
		}
	}
	s.last = now
	return old == tid
}

// Clear notes that all timeouts of a thread have started.
func (t *Threads) Clear(tid uint32) {
	if s := t.slotOf(tid); tid != 0 && s.tid.Load() == tid {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.tid.CompareAndSwap(tid, 0)
	}
}

func (t *Threads) slotOf(tid uint32) *slot { return &t.slots[tid%uint32(len(t.slots))] }

// End notes that the mount has ended. Another mount may serve the same client, so a Wait can tell nothing any more.
func (t *Threads) End() { t.ended.Store(true) }

// Outlast begins a Wait for all timeouts of up to life that have been chosen so far. t may be nil.
func (t *Threads) Outlast(life time.Duration) Wait { return Wait{t: t, life: life, began: time.Now()} }

// A Wait finds out when some timeouts are over. It has two steps: all threads run, and then the longest timeout passes.
type Wait struct {
	t     *Threads
	life  time.Duration
	began time.Time

	end       time.Time     // zero in the first step
	coarseEnd time.Duration // end by the kernel's clock
}

// Left returns 0 if the timeouts are over, and otherwise how long the caller should sleep before it asks again. Without
// a running mount that is for ever.
func (w *Wait) Left() time.Duration {
	const again = time.Millisecond
	t := w.t
	if t == nil || t.ended.Load() {
		return math.MaxInt64
	}
	if w.end.IsZero() {
		if !t.haveRun(w.began) {
			return again
		}
		// The kernel rounds a timeout up to ticks, and an entry is still valid in its last tick.
		tick := t.clock.Tick
		life := (w.life + tick - 1).Truncate(tick) + tick
		w.end, w.coarseEnd = time.Now().Add(life), t.clock.Now()+life-tick/2
	}
	if left := time.Until(w.end); left > 0 {
		return left
	}
	if t.clock.Now() < w.coarseEnd {
		return again
	}
	return 0
}

// haveRun reports whether all threads that were marked by the given time have run since.
func (t *Threads) haveRun(by time.Time) bool {
	old := time.Now().Add(-Lag)
	for i := range t.slots {
		s := &t.slots[i]
		s.mu.Lock()
		waits := s.lost.After(old) || s.tid.Load() != 0 && !s.first.After(by) && s.last.After(old)
		s.mu.Unlock()
		if waits {
			return false
		}
	}
	return true
}

type key struct{}

// With returns a context by which the calls of a mount tell its client about t.
func With(ctx context.Context, t *Threads) context.Context { return context.WithValue(ctx, key{}, t) }

// Of returns the Threads of a context, or nil.
func Of(ctx context.Context) *Threads {
	t, _ := ctx.Value(key{}).(*Threads)
	return t
}
