package node

import (
	"sync/atomic"

	"rfs/internal/base/pause"
)

// inFlight counts the requests that use a target, so that closing it can wait for them. A sync.RWMutex would do the
// same. But a wait for a mutex stops the time of a synctest bubble, and these requests may wait for the network.
type inFlight struct {
	n     atomic.Int64  // the requests, plus draining once drain is called
	empty chan struct{} // signalled when the last request leaves after that
}

const draining = 1 << 40

func newInFlight() *inFlight { return &inFlight{empty: make(chan struct{}, 1)} }

// enter counts a request, which must then call leave. It reports false if drain has been called.
func (f *inFlight) enter() bool {
	if f.n.Add(1) < draining {
		return true
	}
	f.leave()
	return false
}

func (f *inFlight) leave() {
	if f.n.Add(-1) == draining {
		pause.Signal(f.empty)
	}
}

// drain refuses further requests, and waits for those that have entered. It may be called once.
func (f *inFlight) drain() {
	if f.n.Add(draining) != draining {
		<-f.empty
	}
}
