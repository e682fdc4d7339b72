package server

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/base/pause"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// Background work is shard I/O that no client waits for: rebuilds, moves, the sync of targets that were down, and the
// scrub. A target splits it into tasks of up to 1 MiB, and its throttle decides when each task may run. Folds are
// not throttled, because unmerged overlays would fill the target.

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

	mu       sync.Mutex // guards throttle
	throttle throttle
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

// beginTask waits until the target may do a background task. The caller calls end after the work.
func (s *Server) beginTask(ctx context.Context, t *target, period time.Duration) (end func(), err error) {
	x := &t.traffic
	for asked := time.Since(x.started); ; {
		now := time.Since(x.started)
		x.mu.Lock()
		wait := x.throttle.begin(now, asked, period)
		x.mu.Unlock()
		if wait == 0 {
			pause.Signal(x.freed) // the throttle may admit another waiter, too
			return func() { x.endTask(now, s.opts.ProcessorsBusy()) }, nil
		}
		if !pause.Until(ctx, min(wait, time.Second), x.freed) {
			return nil, ctx.Err()
		}
		if why := t.failed.Load(); why != nil {
			return nil, errors.New(*why)
		}
	}
}

func (x *traffic) endTask(began time.Duration, busy bool) {
	now := time.Since(x.started)
	x.mu.Lock()
	x.throttle.end(now-began, now, busy)
	x.mu.Unlock()
	pause.Signal(x.freed)
}

// periodOf returns noPeriod if the request's slot can tolerate no further failure, and otherwise taskPeriod.
func (s *Server) periodOf(c *wire.Common) time.Duration {
	if sl, ok := peer.Find(s.cmap.Load(), c.Pool, c.Slot); ok && sl.Map.SpareMembers(sl.Pool, sl.Slot) <= 0 {
		return noPeriod
	}
	return taskPeriod
}
