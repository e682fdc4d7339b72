package remote

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"rfs/internal/base/fair"
	"rfs/raftmeta/internal/kinds"
	"rfs/raftmeta/metapb"
)

// Lanes keep the queue of an overloaded service in its clients. 1 000 nodes of 128 ranks can have 128 000 requests
// under way. A replica would spend all its time on holding, refusing and cancelling them.
//
// A lane bounds the requests of one user and job. Its width follows the answers, as TCP's window follows ECN marks: it
// halves in a round trip whose answers say that they were queued, down to one request, and otherwise grows by half.
// Lanes begin wide open, so they change nothing while the service keeps up.
//
// Requests that the leader may let overtake others must not wait behind these in the client. So those that are free of
// limits have lanes of their own, and so do calls on files, on which the answer to a recall may depend.

type laneKey struct {
	fair.Key
	onName, limited bool
}

func laneOf(k fair.Key, r *metapb.Request) laneKey {
	return laneKey{k, kinds.IsOnName(r), kinds.CountsAsOp(r)}
}

// lanes has the lanes that were lately in use. The zero value is ready.
type lanes struct {
	mu      sync.Mutex
	of      map[laneKey]*lane
	sweepAt int // the number of lanes at which idle ones are dropped
}

// A lane's fields are guarded by lanes.mu, except for the gate.
type lane struct {
	gate     fair.Gate
	width    float64
	present  int       // requests that wait or are under way
	narrowed time.Time // when the width last fell
}

// laneMemory is how long a lane stays narrow without a new reason.
const laneMemory = 10 * time.Second

// An outcome is what an attempt says about the load of the service.
type outcome int

const (
	unknown outcome = iota // the connection failed, or the caller gave up
	prompt
	delayed
)

func outcomeOf(rep *metapb.Response, err error) outcome {
	switch {
	case errors.Is(err, context.DeadlineExceeded), err == nil && rep.GetQueued():
		return delayed
	case err == nil:
		return prompt
	}
	return unknown
}

// enter waits for room in a lane. It returns nil if ctx ends first.
func (ls *lanes) enter(ctx context.Context, k laneKey) *lane {
	l := ls.join(k)
	if l.gate.Enter(ctx, fair.Key{}, 1) != nil {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		l.present--
		return nil
	}
	return l
}

func (ls *lanes) join(k laneKey) *lane {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.of[k]
	if l == nil {
		ls.sweep()
		l = new(lane)
		ls.of[k] = l
	}
	if l.width < maxRequests && l.isForgotten() {
		l.resize(maxRequests)
	}
	l.present++
	return l
}

// sweep makes room for a new lane. A gateway may work for any number of users.
func (ls *lanes) sweep() {
	if ls.of == nil {
		ls.of = map[laneKey]*lane{}
	}
	if len(ls.of) >= ls.sweepAt {
		maps.DeleteFunc(ls.of, func(_ laneKey, l *lane) bool { return l.isForgotten() })
		ls.sweepAt = 2*len(ls.of) + 64
	}
}

func (l *lane) isForgotten() bool { return l.present == 0 && time.Since(l.narrowed) > laneMemory }

func (l *lane) resize(width float64) {
	l.width = min(max(width, 1), maxRequests)
	l.gate.SetCapacity(int64(l.width), 0)
}

// leave ends an attempt. A lane narrows from the number of requests that it has under way, since a width that was not
// in use says nothing about the service.
func (ls *lanes) leave(l *lane, o outcome) {
	ls.mu.Lock()
	switch {
	case o == delayed:
		l.resize(min(l.width-0.5, float64(l.present-l.gate.Waiting())))
		l.narrowed = time.Now()
	case o == prompt && l.width < maxRequests && float64(l.present) >= l.width-1:
		l.resize(l.width + 0.5)
	}
	l.present--
	ls.mu.Unlock()
	l.gate.Leave(fair.Key{}, 1)
}
