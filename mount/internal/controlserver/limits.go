package controlserver

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// limiters bound the work that users can cause at once. A request that waits at a limiter costs only the goroutine of
// a FUSE worker, and leaves the queue if its caller is killed.
//
//	procs    reads of /proc, each of which takes a thread
//	users    calls to the metadata service; users are spread over several limiters, so a busy one delays few others
//	bulk     hashes and the warming of the cache, which have buffers and goroutines of their own
//	lists    the list of all quotas
//
// A request releases its user's limiter before it waits for an event or for the bulk limiter. Package remote bounds
// the waits for streams of changes, and package broadcast bounds the broadcasts.
type limiters struct {
	procs, bulk, lists limiter
	users              [16]limiter
}

const (
	procLimit = 8
	userLimit = 32 // a replica accepts 256 concurrent requests per mount, of which 192 may be long waits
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

// acquire waits until the limiter admits one more request. release may be called more than once.
func (l limiter) acquire(ctx context.Context) (release func(), _ error) {
	if l.running.Acquire(ctx, 1) != nil {
		return nil, context.Cause(ctx)
	}
	return sync.OnceFunc(func() { l.running.Release(1) }), nil
}

// userLimiter returns the limiter of the calling user. Unknown callers share root's.
func (c *call) userLimiter() limiter {
	if c.caller == nil {
		return c.limiters.users[0]
	}
	return c.limiters.users[c.caller.UID%uint32(len(c.limiters.users))]
}

// acquireBulk releases the user's limiter, and acquires the bulk limiter instead.
func (c *call) acquireBulk() (release func(), _ error) {
	c.startWaiting()
	return c.limiters.bulk.acquire(c.ctx)
}
