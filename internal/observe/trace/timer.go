package trace

import (
	"context"
	"sync"
	"time"
)

// A Request is a call as its daemon saw it, from its arrival until the answer or until the client gave it up.
type Request struct {
	Name
	Split  Split         `json:"split"`
	Holder string        `json:"holder,omitempty"` // the client whose recall took longest, if that was slow
	Ended  time.Duration `json:"ended"`            // by Now; in an Answer 0 is the time of the answer
}

// A Timer divides the time of one request after the other. A nil Timer does nothing. Its methods may be called from any goroutine.
type Timer struct {
	mu      sync.Mutex
	req     Request
	keep    *Requests // nil: nothing is timed
	now     phase
	since   time.Duration
	longest time.Duration // of the recalls
}

type phase struct {
	part   Part
	holder string
}

// TimerOf returns the timer of a handler's context, or nil.
func TimerOf(ctx context.Context) *Timer { return valueOf[Timer](ctx) }

// Begin begins a request, in Queue. keep gets it if it is slow. A request without a trace id is not timed.
func (t *Timer) Begin(n Name, keep *Requests) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.req, t.keep, t.now, t.longest = Request{Name: n}, nil, phase{part: Queue}, 0
	if n.ID != 0 && keep != nil {
		t.keep, t.since = keep, Now()
	}
}

// ID returns the trace id of the request.
func (t *Timer) ID() uint64 { return t.req.ID }

// A Visit is a time that a request spends in one part.
type Visit struct {
	t      *Timer
	before phase
}

// Enter has the time go to a part from now on.
func (t *Timer) Enter(p Part) Visit { return Visit{t, t.enter(phase{part: p})} }

// Recall is Enter for the wait for a client that is recalled.
func (t *Timer) Recall(holder string) Visit { return Visit{t, t.enter(phase{Recall, holder})} }

// Leave has the time go where it went before.
func (v Visit) Leave() { v.t.enter(v.before) }

func (t *Timer) enter(next phase) (before phase) {
	if t == nil {
		return before
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if before = t.now; t.keep != nil && next != before {
		t.count()
		t.now = next
	}
	return before
}

// count gives the time since the last count to the present part. mu is held.
func (t *Timer) count() {
	now := Now()
	d := now - t.since
	t.req.Split[t.now.part] += d
	if t.since = now; t.now.holder != "" && d > max(t.longest, SlowCall) {
		t.req.Holder, t.longest = t.now.holder, d
	}
}

// End ends the request. Only the first call counts.
func (t *Timer) End() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.keep == nil {
		return
	}
	t.count()
	if took := t.req.Split.Sum(); took >= SlowCall {
		t.req.Ended = t.since
		t.keep.slowest.add(t.req, took, t.since, maxRequests)
	}
	t.keep = nil
}
