package stripeio

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/internal/base/pause"
	"rfs/placement"
)

// mapNews tells waiting goroutines of newer cluster maps.
type mapNews struct {
	mu      sync.Mutex                    // held while a map is announced
	epoch   rfs.Epoch                     // epoch of the newest map
	changed atomic.Pointer[chan struct{}] // closed when a newer map comes
}

// Map returns the newest cluster map that the client has.
func (ts *Targets) Map() *placement.Map { return ts.cfg.Maps.CachedMap() }

// MapChanged wakes the goroutines that wait for a newer map.
func (ts *Targets) MapChanged(m *placement.Map) {
	ts.news.mu.Lock()
	defer ts.news.mu.Unlock()
	if m.Epoch > ts.news.epoch {
		ts.news.epoch = m.Epoch
		close(*ts.news.changed.Swap(new(make(chan struct{}))))
	}
}

// nextMap returns a channel that is closed when the map changes after the call.
func (ts *Targets) nextMap() <-chan struct{} { return *ts.news.changed.Load() }

// refresh asks for the newest map. Without an answer the client keeps its current map. It fails only if ctx has ended.
func (ts *Targets) refresh(ctx context.Context) error {
	_, err := ts.tryRefresh(ctx)
	return err
}

// tryRefresh is a variant of refresh that reports whether the service answered.
func (ts *Targets) tryRefresh(ctx context.Context) (bool, error) {
	attempt, cancel := context.WithTimeout(ctx, ts.cfg.CallTimeout)
	defer cancel()
	m, err := ts.cfg.Maps.RefreshMap(attempt)
	if err == nil {
		ts.MapChanged(m)
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	return err == nil, nil
}

// awaitMap sleeps for d or until news is closed, and then asks for the newest map.
func (ts *Targets) awaitMap(ctx context.Context, d time.Duration, news <-chan struct{}) error {
	if err := work.Pause(ctx, d, news); err != nil {
		return err
	}
	return ts.refresh(ctx)
}

// retryPause is the backoff between retries of a call to targets. Each caller uses its own copy.
var retryPause = pause.Growing{First: 5 * time.Millisecond, Last: 500 * time.Millisecond}

// liveMembers yields the targets that a write to the slot goes to, with their positions: the members that are up, and
// those that are to replace them.
func liveMembers(m *placement.Map, slot *placement.Slot) iter.Seq2[uint8, rfs.TargetID] {
	return func(yield func(uint8, rfs.TargetID) bool) {
		for i := range slot.Members {
			for _, t := range [2]rfs.TargetID{slot.Members[i], slot.IncomingAt(i)} {
				if !t.IsZero() && m.IsUp(t) && !yield(uint8(i), t) {
					return
				}
			}
		}
	}
}
