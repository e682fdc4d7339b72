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
	Ended  time.Duration `json:"ended"`            // on the clock Now; in an Answer, relative to the time of the answer
}

// A Timer splits the duration of a request into parts, and is reused for the next request. A nil Timer does nothing.
// It is safe for concurrent use.
type Timer struct {
	mu      sync.Mutex
	req     Request
	keep    *Requests // nil: nothing is timed
	now     phase
	since   time.Duration
	longest time.Duration // the duration of the longest recall
}

type phase struct {
	part   Part
	holder string
}

// TimerOf returns the timer of a handler's context, or nil.
func TimerOf(ctx context.Context) *Timer { return valueOf[Timer](ctx) }

// Begin starts timing a request, in the part Queue. If the request turns out slow, it is recorded in keep. A request
// without a trace id is not timed.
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

// Enter charges the time from now on to part p.
func (t *Timer) Enter(p Part) Visit { return Visit{t, t.enter(phase{part: p})} }

// Recall is like Enter, for the time spent waiting until the client holder answers a recall.
func (t *Timer) Recall(holder string) Visit { return Visit{t, t.enter(phase{Recall, holder})} }

// Leave switches back to the part that was charged before Enter.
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

// count charges the time since its last call to the current part. The caller holds mu.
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
