package replica

import (
	"sync"
	"sync/atomic"
	"time"
)

// A window decides how many changes may be in Raft at a time. A wide one makes large batches, and so the highest
// throughput. A narrow one keeps other users' waits short. The zero value is ready.
type window struct {
	user    atomic.Uint32             // of the last request
	changed atomic.Pointer[time.Time] // when user last changed; may be nil

	mu       sync.Mutex
	syncTime time.Duration // the lower quartile
}

const (
	// The window is minWindow for each fastSync that a sync of the log takes, so that a slow disk gets large batches.
	minWindow          = 512
	fastSync, slowSync = time.Millisecond, 16 * time.Millisecond
	// A user who has been alone for companyTime gets loneFactor times as much.
	companyTime, loneFactor = time.Minute, 4
)

// saw notes the fair.Key.User of a request.
func (w *window) saw(user uint32) {
	if user != 0 && w.user.Load() != user && w.user.Swap(user) != 0 {
		w.changed.Store(new(time.Now()))
	}
}

// isShared reports whether several users have lately sent requests.
func (w *window) isShared(now time.Time) bool {
	at := w.changed.Load()
	return at != nil && now.Sub(*at) < companyTime
}

// after returns the window after a sync. Load makes many syncs slow, so their mean would let a storm widen its own
// window. The estimate falls three times as fast as it rises, and thus settles where a quarter of them are faster.
func (w *window) after(took time.Duration, now time.Time) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	step := w.syncTime / 16
	if took < w.syncTime {
		step *= -3
	}
	w.syncTime = min(max(w.syncTime+step, fastSync), slowSync)
	changes := int64(minWindow * w.syncTime / fastSync)
	if w.isShared(now) {
		return changes
	}
	return loneFactor * changes
}
