package hub

import (
	"runtime"
	"sync"
	"time"
)

// lingerTime is how long a ring is watched after a request with ring.Hurry. A sleep and a wake-up take about as long.
const lingerTime = 25 * time.Microsecond

// linger spins until the next request arrives, for up to lingerTime. At most half of the processors may spin here,
// because each serves a program that is spinning too. Unlike poll, linger does not yield, because each yield wakes
// another thread.
func (q *queue) linger() {
	h := q.of.hub
	defer h.lingering.Add(-1)
	if h.lingering.Add(1) > mostLingering() {
		return
	}
	for began := time.Now(); !q.hasRequests(); {
		if time.Since(began) >= lingerTime {
			return
		}
	}
}

// mostLingering is first called after the mount has chosen its processors.
var mostLingering = sync.OnceValue(func() int32 { return int32(runtime.GOMAXPROCS(0) / 2) })
