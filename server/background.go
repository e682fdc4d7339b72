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

// Background work is all that reads and writes shards without a client that waits for it: rebuilds, moves, the sync of
// targets that were away, and the scrub. Each target carries it out in pieces of up to 1 MiB, as its throttle allows.
// Folds are no background work, as the overlays that they merge would fill the target.

const (
	// piecePeriod is the time in which a target does one piece at least.
	piecePeriod = time.Second
	// noPeriod is for slots that would lose data with one more member: one piece after the other.
	noPeriod = time.Duration(0)
)

// traffic is what a target knows of the requests that it serves.
type traffic struct {
	started time.Time     // origin of the throttle's times
	begun   atomic.Int64  // requests of clients so far
	freed   chan struct{} // a piece has ended: another one may begin

	mu       sync.Mutex // guards throttle
	throttle throttle
}

// isBackground reports whether a request has to wait for clients.
func isBackground(q *request) bool {
	return q.c.Session == 0 && q.c.Flags&wire.FlagBackground != 0 && (q.op == wire.OpRead || q.op == wire.OpPrepare)
}

// observe takes note of a request that began at start and ends now.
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

// beginPiece waits until the target may do a piece of background work. The caller calls end after the work.
func (s *Server) beginPiece(ctx context.Context, t *target, period time.Duration) (end func(), err error) {
	x := &t.traffic
	for asked := time.Since(x.started); ; {
		now := time.Since(x.started)
		x.mu.Lock()
		wait := x.throttle.begin(now, asked, period)
		x.mu.Unlock()
		if wait == 0 {
			pause.Signal(x.freed) // there may be room for one more
			return func() { x.endPiece(now, s.opts.ProcessorsBusy()) }, nil
		}
		if !pause.Until(ctx, min(wait, time.Second), x.freed) {
			return nil, ctx.Err()
		}
		if why := t.failed.Load(); why != nil {
			return nil, errors.New(*why)
		}
	}
}

func (x *traffic) endPiece(began time.Duration, busy bool) {
	now := time.Since(x.started)
	x.mu.Lock()
	x.throttle.end(now-began, now, busy)
	x.mu.Unlock()
	pause.Signal(x.freed)
}

// periodOf returns the period for work on the slot of a request.
func (s *Server) periodOf(c *wire.Common) time.Duration {
	if sl, ok := peer.Find(s.cmap.Load(), c.Pool, c.Slot); ok && sl.Map.SpareMembers(sl.Pool, sl.Slot) <= 0 {
		return noPeriod
	}
	return piecePeriod
}
