package trace

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
)

// A Step is an interval in which work waited, either for a call or inside the client.
type Step struct {
	// From and To are values of Now in a Work. In an Op they are relative to the start of the operation.
	From time.Duration `json:"from"`
	To   time.Duration `json:"to"`
	// Part is where the time of a step without a call went.
	Part Part   `json:"part,omitempty"`
	Addr string `json:"addr,omitempty"` // the address of the daemon that was waited for
	Call Call   `json:"call,omitzero"`
}

// A Call is a request as its client saw it.
type Call struct {
	Name
	Target rfs.TargetID  `json:"target,omitzero"`
	Took   time.Duration `json:"took"`
	Failed bool          `json:"failed,omitempty"` // the client abandoned the call
}

// A Name identifies a request to both its client and its daemon.
type Name struct {
	ID      uint64 `json:"id"`
	Request uint64 `json:"request"` // a wire.RequestID
	Op      uint16 `json:"op"`      // a wire.Op
}

// maxSteps bounds the steps of a Work.
const maxSteps = 15

// A Work traces one operation of a program, or background work that operations wait for. It keeps only the steps that
// can be on the critical path: no step lies within another, so both their starts and their ends are sorted.
type Work struct {
	ID uint64 // the trace id that its calls carry

	background bool
	whole      *Work // a larger Work that also records these calls, or nil

	mu    sync.Mutex
	steps []Step
}

// Of returns the work of a context, or nil.
func Of(ctx context.Context) *Work { return valueOf[Work](ctx) }

// In returns a context whose calls belong to w.
func (w *Work) In(ctx context.Context) context.Context { return context.WithValue(ctx, Key{}, w) }

// Note notes a step of a call to a daemon.
func (w *Work) Note(s Step) {
	for ; w != nil; w = w.whole {
		w.add(s)
	}
}

// add records a step, unless it is shorter than SlowCall or lies within another step.
func (w *Work) add(s Step) {
	if s.To-s.From < SlowCall {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if slices.ContainsFunc(w.steps, func(x Step) bool { return x.From <= s.From && s.To <= x.To }) {
		return
	}
	w.steps = slices.DeleteFunc(w.steps, func(x Step) bool { return s.From <= x.From && x.To <= s.To })
	at, _ := slices.BinarySearchFunc(w.steps, s, func(a, b Step) int { return cmp.Compare(a.From, b.From) })
	if w.steps = slices.Insert(w.steps, at, s); len(w.steps) > maxSteps {
		w.join()
	}
}

// join frees an entry by merging the two least important neighbouring steps. The merged step keeps the details of the
// longer one.
func (w *Work) join() {
	weight := func(i int) float64 {
		length := float64(w.steps[i+1].To - w.steps[i].From)
		// Background work never ends, so its old steps matter less: few operations have been waiting for that long.
		if w.background {
			return length / float64(w.steps[len(w.steps)-1].To-w.steps[i].From)
		}
		return length
	}
	least := 0
	for i := range len(w.steps) - 1 {
		if weight(i) < weight(least) {
			least = i
		}
	}
	a, b := w.steps[least], w.steps[least+1]
	both := a
	if b.length() > a.length() {
		both = b
	}
	both.From, both.To = a.From, b.To
	w.steps = slices.Replace(w.steps, least, least+2, both)
}

// length returns the duration of the step's call, or of the step itself if it has no call.
func (s *Step) length() time.Duration { return cmp.Or(s.Call.Took, s.To-s.From) }

// between returns the steps that cover the interval, cut so that they do not overlap. Where several ran at once, it
// chooses the one that ended last.
func (w *Work) between(from, to time.Duration, out []Step) []Step {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range slices.Backward(w.steps) {
		if s.From, s.To = max(s.From, from), min(s.To, to); s.From < s.To {
			out, to = append(out, s), s.From
		}
	}
	slices.Reverse(out)
	return out
}

// A Task is a piece of background work, and the context of its calls. Its owner embeds it, so that it costs no
// allocation.
type Task struct {
	context.Context
	Work
}

// Begin makes t a context that ends with ctx. Its calls carry the trace id.
func (t *Task) Begin(ctx context.Context, id uint64) { t.Context, t.ID, t.background = ctx, id, true }

// BeginIn is like Begin, and also records the task's calls in whole.
func (t *Task) BeginIn(ctx context.Context, whole *Work) {
	t.Begin(ctx, whole.ID)
	t.whole = whole
}

// Value implements context.Context.
func (t *Task) Value(key any) any {
	if _, ok := key.(Key); ok {
		return &t.Work
	}
	return t.Context.Value(key)
}

// A Wait measures one wait, from WaitIn or WaitFor until End. The zero value does nothing.
type Wait struct {
	work  *Work
	other *Work // the background work that is waited for, or nil
	from  time.Duration
	part  Part
	addr  string
}

// WaitIn starts a wait that is charged to part p. addr is the address of the daemon that causes the wait, or empty.
func WaitIn(ctx context.Context, p Part, addr string) Wait {
	w := Of(ctx)
	if w == nil {
		return Wait{}
	}
	return Wait{work: w, from: Now(), part: p, addr: addr}
}

// WaitFor starts a wait for background work. End copies that work's steps to the Work of ctx, and charges the gaps
// between them to Queue.
func WaitFor(ctx context.Context, other *Work) Wait {
	w := WaitIn(ctx, Queue, "")
	w.other = other
	return w
}

// End ends the wait.
func (w Wait) End() {
	if w.work == nil {
		return
	}
	at, now := w.from, Now()
	if w.other != nil && now-at >= SlowCall {
		var backing [maxSteps]Step
		for _, s := range w.other.between(at, now, backing[:0]) {
			w.work.add(Step{From: at, To: s.From, Part: w.part})
			w.work.add(s)
			at = s.To
		}
	}
	w.work.add(Step{From: at, To: now, Part: w.part, Addr: w.addr})
}
