package control

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Each request has the goroutine of a worker of the mount, and its caller's thread waits in the kernel. All that costs
// more than this goroutine takes a place in a lane first. A caller that is killed leaves the queue.
//
//	procs    reads of /proc, each of which takes a thread
//	users    calls to the service. Users are spread over several lanes, so that one with many requests delays few others
//	bulk     hashes and the warming of the cache, which have buffers and goroutines of their own
//	lists    the list of all quotas
//
// A request that waits for an event or for the bulk lane gives its user's place up. Package remote bounds the waits for
// streams, and package host the broadcasts.
type lanes struct {
	procs, bulk, lists lane
	users              [16]lane
}

const (
	procPlaces = 8
	userPlaces = 32 // a replica takes 256 requests of a mount at once, and 192 may be waits
	bulkPlaces = 32
	listPlaces = 4
)

type lane struct{ places *semaphore.Weighted }

func newLanes() (l lanes) {
	with := func(places int64) lane { return lane{semaphore.NewWeighted(places)} }
	l.procs, l.bulk, l.lists = with(procPlaces), with(bulkPlaces), with(listPlaces)
	for i := range l.users {
		l.users[i] = with(userPlaces)
	}
	return l
}

// enter waits for a place. leave may be called more than once.
func (l lane) enter(ctx context.Context) (leave func(), _ error) {
	if l.places.Acquire(ctx, 1) != nil {
		return nil, context.Cause(ctx)
	}
	return sync.OnceFunc(func() { l.places.Release(1) }), nil
}

// userLane returns the lane of the caller. Unknown callers share root's.
func (v *visit) userLane() lane {
	if v.caller == nil {
		return v.lanes.users[0]
	}
	return v.lanes.users[v.caller.UID%uint32(len(v.lanes.users))]
}

// enterBulk moves the request to the bulk lane.
func (v *visit) enterBulk() (leave func(), _ error) {
	v.idles()
	return v.lanes.bulk.enter(v.ctx)
}
