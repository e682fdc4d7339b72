package stripeio

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/carrier"
	"rfs/placement"
)

// A READ has no fixed timeout. An abandoned READ loses its place in the target's queue, and a rebuild sends k+1 READs
// instead, so timeouts would multiply the load just when the disks are overloaded. A watch checks late READs
// periodically, and cancels them only if that helps:
//
//	slow     k members of the slot answer within SlowRead, and four times as fast as these READs
//	silent   a target has answered nothing for CallTimeout, and no link to its node is up
//	down     the map says so, also of a disk that hangs
type watch struct {
	ts *Targets

	mu      sync.Mutex // guards all below
	timer   *time.Timer
	cancel  context.CancelCauseFunc // nil: the watch is not in use
	began   time.Time
	targets []rfs.TargetID
	detour  detour
}

// A detour is the alternative to slow READs: a rebuild from k members of a slot. The zero value means that there is
// none.
type detour struct {
	slot     *placement.Slot
	k, class int
	after    time.Duration // how long to wait for the READs at least
}

func (r *Fetch) detour() detour { return detour{r.slot, int(r.obj.Layout.K), r.class, r.slowAfter()} }

// watch returns the context for READs to some targets. The caller ends the watch when they have returned.
func (ts *Targets) watch(ctx context.Context, d detour, targets ...rfs.TargetID) (context.Context, *watch) {
	w, _ := ts.watches.Get().(*watch)
	if w == nil {
		w = &watch{ts: ts}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	ctx, w.cancel = context.WithCancelCause(ctx)
	w.began, w.detour, w.targets = time.Now(), d, append(w.targets[:0], targets...)
	if w.timer == nil {
		w.timer = time.AfterFunc(w.interval(), w.look)
	} else {
		w.timer.Reset(w.interval())
	}
	return ctx, w
}

func (w *watch) interval() time.Duration { return min(w.ts.cfg.SlowRead, w.ts.cfg.CallTimeout/4) }

// allow lets the watch cancel the READs in favour of the detour d.
func (w *watch) allow(d detour) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.detour = d
}

func (w *watch) end() {
	w.mu.Lock()
	w.timer.Stop()
	w.cancel(nil)
	w.cancel, w.detour = nil, detour{}
	w.mu.Unlock()
	w.ts.watches.Put(w)
}

// look cancels the READs, or rearms the timer. A stale call from an earlier use of the watch is harmless.
func (w *watch) look() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cancel == nil {
		return
	}
	if why := w.verdict(); why != nil {
		w.cancel(why)
		return
	}
	w.timer.Reset(w.interval())
}

// verdict returns the reason to cancel the READs, or nil.
func (w *watch) verdict() error {
	ts := w.ts
	if ts.isFaster(w.detour, time.Since(w.began)) {
		return errSlow
	}
	for _, id := range w.targets {
		switch {
		case !ts.Map().IsUp(id):
			return unreadable(id)
		case ts.silence(id, w.began) >= ts.cfg.CallTimeout:
			ts.report(id, errSilent)
			return errSilent
		}
	}
	return nil
}

// wasSlow reports whether the watch of ctx has cancelled its READs in favour of a detour.
func wasSlow(ctx context.Context) bool { return errors.Is(context.Cause(ctx), errSlow) }

// isFaster reports whether a detour is better than READs that have waited for some time.
func (ts *Targets) isFaster(d detour, waited time.Duration) bool {
	if d.slot == nil || waited < d.after {
		return false
	}
	others := ts.delayOf(d)
	return others <= ts.cfg.SlowRead && 4*others <= waited
}

// delayOf returns how long the slowest member of a detour takes at present. Above SlowRead the slot is overloaded.
func (ts *Targets) delayOf(d detour) time.Duration {
	m, now, delays := ts.Map(), time.Now().UnixNano(), make([]int64, 0, 32)
	for i, id := range d.slot.Members {
		if p := &ts.target(id).paces[d.class]; m.Readable(d.slot, i) {
			delays = append(delays, max(p.expected(now), p.last.Load())) // the mean lags behind a queue that grows
		}
	}
	if len(delays) < d.k {
		return 0 // the map has changed, and the next round uses the new one
	}
	slices.Sort(delays)
	return time.Duration(delays[d.k-1])
}

// silence returns how long a target has been silent, counted from began at the earliest. If that reaches CallTimeout
// while a link to its node is up, it returns 0. Such a target is only busy: the transport's keepalives bypass all
// queues, and would have closed a dead link.
func (ts *Targets) silence(id rfs.TargetID, began time.Time) time.Duration {
	d := min(time.Since(began), time.Since(time.Unix(0, ts.target(id).answered.Load())))
	if d >= ts.cfg.CallTimeout && ts.isLinked(id) {
		return 0
	}
	return d
}

// isLinked reports whether a link to a target's node is known to be up.
func (ts *Targets) isLinked(id rfs.TargetID) bool {
	ended, cancel := context.WithCancel(ts.work.Ctx)
	cancel() // so that conn does not wait for a dial
	conn, err := ts.conn(ended, id)
	by := carrier.Of(conn)
	return err == nil && by != "" && by != "unknown"
}
