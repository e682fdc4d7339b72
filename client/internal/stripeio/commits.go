package stripeio

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/transport/wire"
)

// commits queues COMMIT hints by target. It sends them when a target has
// hintsMax of them, when the oldest is hintAge old, and before a request that
// needs this client's versions complete. A SYNC takes them along. A lost hint costs a reader one RESOLVE.
type commits struct {
	ts   *Targets
	kick chan struct{} // signals that hints are queued; capacity 1

	mu sync.Mutex
	by map[rfs.TargetID]*hints
}

// hints is the queue of COMMIT hints for one target.
type hints struct {
	sending chan struct{}      // admits one sender at a time; capacity 1, full while hints are in flight
	entries []wire.CommitEntry // guarded by commits.mu
	taken   uint64             // how often a sender has drained entries; guarded by commits.mu
	batch   []wire.CommitEntry // the hints in flight; only the sender changes it, with commits.mu held
	hdr     []byte             // belongs to the sender
}

const (
	hintsMax = 64
	hintAge  = 5 * time.Millisecond
)

// add queues a hint. With now, the target's hints leave at once.
func (c *commits) add(t rfs.TargetID, e wire.CommitEntry, now bool) {
	c.mu.Lock()
	h := c.by[t]
	if h == nil {
		h = &hints{sending: make(chan struct{}, 1)}
		c.by[t] = h
	}
	h.entries = append(h.entries, e)
	full := len(h.entries) == hintsMax
	c.mu.Unlock()
	if full || now {
		c.ts.work.Background(func() { c.send(c.ts.work.Ctx, t, h) })
		return
	}
	select {
	case c.kick <- struct{}{}:
	default:
	}
}

// run sends the hints that have waited for hintAge, until the client is closed.
func (c *commits) run() {
	for {
		select {
		case <-c.kick:
		case <-c.ts.work.Ctx.Done():
			return
		}
		if work.Pause(c.ts.work.Ctx, hintAge, nil) != nil {
			return
		}
		c.each(func(t rfs.TargetID, h *hints) {
			c.ts.work.Background(func() { c.send(c.ts.work.Ctx, t, h) })
		})
	}
}

// PushCommits sends all queued hints. It returns when the targets have answered them and any hints already in flight.
func (ts *Targets) PushCommits(ctx context.Context) {
	c := &ts.commits
	var wg sync.WaitGroup
	c.each(func(t rfs.TargetID, h *hints) {
		wg.Go(func() { c.send(ctx, t, h) })
	})
	wg.Wait()
}

// syncHeader returns the header of a SYNC whose flush covers the target's hints. Either the SYNC carries them, or they
// are sent first. The caller calls synced after a successful answer. Until then the hints stay queued, because a
// reader must not have to wait for the flush. Only one SYNC at a time goes to a target.
func (c *commits) syncHeader(ctx context.Context, head wire.Common) (hdr []byte, synced func()) {
	c.mu.Lock()
	h := c.by[head.Target]
	var all []wire.CommitEntry
	if h != nil {
		all = h.entries
		if len(h.batch) > 0 { // an allocation costs less than the wait for their answer
			all = slices.Concat(h.batch, all)
		}
	}
	if len(all) == 0 || len(all) > wire.MaxEntries || !c.ts.Map().Has(withCommitsInSyncs) {
		if c.mu.Unlock(); h != nil {
			c.send(ctx, head.Target, h)
		}
		return wire.AppendCommon(nil, &head), func() {}
	}
	defer c.mu.Unlock()
	n, taken := len(h.entries), h.taken
	head.Flags |= wire.FlagCommits
	return wire.AppendCommit(nil, &head, all), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if h.taken == taken {
			h.entries = slices.Delete(h.entries, 0, n)
		}
	}
}

// each calls f for each target with hints that wait or are on their way.
func (c *commits) each(f func(t rfs.TargetID, h *hints)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for t, h := range c.by {
		if len(h.entries) > 0 || len(h.sending) > 0 {
			f(t, h)
		}
	}
}

// send sends a target its hints, MaxEntries at a time. After an error it drops the rest.
func (c *commits) send(ctx context.Context, t rfs.TargetID, h *hints) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	select {
	case h.sending <- struct{}{}:
		defer func() { <-h.sending }()
	case <-ctx.Done():
		return
	}
	c.mu.Lock()
	h.entries, h.batch = h.batch, h.entries
	h.taken++
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		h.batch = h.batch[:0]
	}()
	for rest := h.batch; len(rest) > 0 && c.ts.Map().IsUp(t); {
		n := min(len(rest), wire.MaxEntries)
		h.hdr = wire.AppendCommit(h.hdr[:0], &wire.Common{Target: t, Session: c.ts.Session()}, rest[:n])
		if _, err := c.ts.call(ctx, t, wire.OpCommit, h.hdr, nil, nil); err != nil {
			return
		}
		rest = rest[n:]
	}
}
