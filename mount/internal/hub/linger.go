package hub

import (
	"runtime"
	"time"
)

// lingerTime is how long a ring is watched after a request with ring.Hurry. A sleep and a wake-up take about as long.
const lingerTime = 25 * time.Microsecond

// linger spins until the next request comes. Half of the processors may do so, since each serves a program that spins,
// too. It does not yield as poll does, because that wakes another thread each time.
func (q *queue) linger() {
	h := q.of.hub
	defer h.lingering.Add(-1)
	if h.lingering.Add(1) > mostLingering {
		return
	}
	for began := time.Now(); !q.hasRequests(); {
		if time.Since(began) >= lingerTime {
			return
		}
	}
}

var mostLingering = int32(runtime.GOMAXPROCS(0) / 2)
