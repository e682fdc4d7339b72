package server

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// Background work is shard I/O that no client waits for: rebuilds, moves, the sync of targets that were down, folds
// and the scrub. A target splits it into tasks of up to 1 MiB, and its throttle decides when each task may run. Tasks
// that give a slot its protection back also have an allowance.

const (
	// taskPeriod guarantees progress: a target runs at least one task in this time, however busy it is.
	taskPeriod = time.Second
	// noPeriod runs tasks back to back. It applies to slots that would lose data if one more member failed.
	noPeriod = time.Duration(0)
)

// traffic tracks the client load on a target, so that background work can give way to it.
type traffic struct {
	started time.Time     // origin of the throttle's times
	begun   atomic.Int64  // counts the client requests that have begun
	freed   chan struct{} // a task has ended: another one may begin
	allowed chan struct{} // the same, for tasks with an allowance

	deadlines atomic.Pointer[deadlines]

	mu           sync.Mutex // guards all below
	throttle     throttle
	share, timed allowance // the default one, and that for slots with a deadline
}

// deadlines caches the result of deadlinesOf for a map.
type deadlines struct {
	of  *placement.Map
	all []deadline
}

func newTraffic(started time.Time) traffic {
	return traffic{
		started: started, freed: make(chan struct{}, 1), allowed: make(chan struct{}, 1),
		throttle: newThrottle(), timed: allowance{byBytes: true},
	}
}

// isBackground reports whether a request is background work, which the throttle may delay.
func isBackground(q *request) bool {
	return q.c.Session == 0 && q.c.Flags&wire.FlagBackground != 0 && (q.op == wire.OpRead || q.op == wire.OpPrepare)
}

// observe reports the latency of a finished client request to the throttle.
func (x *traffic) observe(q *request, start time.Time) {
	class, ok := classOf(q.op, q.c.Flags, q.bytes)
	if !ok || q.c.Session == 0 || q.status != wire.StatusOK {
		return
	}
	now := time.Now()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.throttle.observe(class, now.Sub(start), now.Sub(x.started))
}

// A claim says what a background task may take from the clients.
type claim struct {
	period    time.Duration // see throttle.begin
	allowance *allowance    // nil unless the task restores protection
	rate      float64       // see allowance.end
}

// claimOf returns the claim of a task in a slot of target t.
func (x *traffic) claimOf(sl peer.Slot, t rfs.TargetID, now time.Time) claim {
	m, c := sl.Map, claim{period: taskPeriod}
	spare := m.SpareMembers(sl.Pool, sl.Slot)
	if spare <= 0 {
		c.period = noPeriod
	}
	if spare == int(sl.Pool.Scheme.M) || sl.Incoming == nil && sl.Syncing.IsEmpty() {
		return c
	}
	if c.allowance = &x.share; m.RebuildWithin == 0 || failedAt(sl) == 0 {
		return c
	}
	d := x.deadlines.Load()
	if d == nil || d.of != m {
		d = &deadlines{m, deadlinesOf(m, t)}
		x.deadlines.Store(d)
	}
	c.allowance, c.rate = &x.timed, deadlineRate(d.all, now)
	return c
}

// beginRequest waits until the target may serve a background request. The caller calls end after the work.
func (s *Server) beginRequest(ctx context.Context, q *request) (end func(), err error) {
	c := claim{period: taskPeriod}
	if sl, ok := peer.Find(s.cmap.Load(), q.c.Pool, q.c.Slot); ok {
		c = q.t.traffic.claimOf(sl, q.t.id, time.Now())
	}
	k, err := q.t.awaitTask(ctx, c)
	return func() { s.endTask(q.t, k, q.bytes) }, err
}

// beginTask is beginRequest for the server's own work, which has no allowance.
func (s *Server) beginTask(ctx context.Context, t *target, period time.Duration) (end func(), err error) {
	k, err := t.awaitTask(ctx, claim{period: period})
	return func() { s.endTask(t, k, 0) }, err
}

func (t *target) awaitTask(ctx context.Context, c claim) (task, error) {
	x, freed := &t.traffic, t.traffic.freed
	if c.allowance != nil {
		freed = x.allowed
	}
	for asked := time.Since(x.started); ; {
		k, wait := x.begin(time.Since(x.started), asked, c)
		if wait == 0 {
			pause.Signal(freed) // another waiter may begin, too
			return k, nil
		}
		if !pause.Until(ctx, min(wait, time.Second), freed) {
			return k, ctx.Err()
		}
		if why := t.failed.Load(); why != nil {
			return k, errors.New(*why)
		}
	}
}

func (s *Server) endTask(t *target, k task, bytes int) {
	x := &t.traffic
	x.end(k, time.Since(x.started), bytes, s.opts.ProcessorsBusy())
	pause.Signal(x.freed)
	pause.Signal(x.allowed)
}

// A task is background work under way. Its allowance is nil if the throttle has admitted it.
type task struct {
	claim
	began time.Duration
}

// begin starts a task if its allowance or the throttle admits it. Otherwise it returns how long to wait.
func (x *traffic) begin(now, asked time.Duration, c claim) (k task, wait time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	wait = chore.MaxWait
	if c.allowance != nil && !x.throttle.idle(now) {
		if wait = c.allowance.begin(now); wait == 0 {
			x.throttle.active++
			return task{c, now}, 0
		}
	}
	return task{began: now}, min(wait, x.throttle.begin(now, asked, c.period))
}

// end records the end of a task of n bytes.
func (x *traffic) end(k task, now time.Duration, n int, busy bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.throttle.end(now-k.began, now, busy)
	if k.allowance != nil {
		k.allowance.end(now, n, k.rate)
	}
}
