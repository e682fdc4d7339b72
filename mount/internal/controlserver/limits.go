package controlserver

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
type limiters struct {
	procs, bulk, lists limiter
	users              [16]limiter
}

const (
	procLimit = 8
	userLimit = 32 // a replica takes 256 requests of a mount at once, and 192 may be waits
	bulkLimit = 32
	listLimit = 4
)

type limiter struct{ running *semaphore.Weighted }

func newLimiters() (l limiters) {
	with := func(running int64) limiter { return limiter{semaphore.NewWeighted(running)} }
	l.procs, l.bulk, l.lists = with(procLimit), with(bulkLimit), with(listLimit)
	for i := range l.users {
		l.users[i] = with(userLimit)
	}
	return l
}

// enter waits for a place. leave may be called more than once.
func (l limiter) acquire(ctx context.Context) (release func(), _ error) {
	if l.running.Acquire(ctx, 1) != nil {
		return nil, context.Cause(ctx)
	}
	return sync.OnceFunc(func() { l.running.Release(1) }), nil
}

// userLane returns the lane of the caller. Unknown callers share root's.
func (c *call) userLimiter() limiter {
	if c.caller == nil {
		return c.limiters.users[0]
	}
	return c.limiters.users[c.caller.UID%uint32(len(c.limiters.users))]
}

// enterBulk moves the request to the bulk lane.
func (c *call) acquireBulk() (release func(), _ error) {
	c.startWaiting()
	return c.limiters.bulk.acquire(c.ctx)
}
