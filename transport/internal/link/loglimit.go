package link

import (
	"sync"
	"time"
)

// A logLimit bounds how many lines are logged about peers that are not authenticated.
type logLimit struct {
	mu      sync.Mutex
	since   time.Time // start of the window
	logged  int       // lines since then
	skipped int       // lines that were not logged since the last one that was
}

const (
	logWindow = time.Minute
	maxLines  = 20
)

// allow reports whether a line may be logged now, and how many were skipped before it.
func (h *logLimit) allow() (skipped int, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now := time.Now(); now.Sub(h.since) >= logWindow {
		h.since, h.logged = now, 0
	}
	if h.logged == maxLines {
		h.skipped++
		return 0, false
	}
	h.logged++
	skipped, h.skipped = h.skipped, 0
	return skipped, true
}
