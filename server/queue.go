package server

import (
	"golang.org/x/sync/semaphore"

	"rfs/internal/vfs"
	"rfs/transport/wire"
)

// diskQueues limit the requests that call a target's store at the same time, because a goroutine that waits for a
// disk occupies a thread and cannot be cancelled. A request first acquires a token of a queue. While it waits for the
// token it needs no thread, and its client can cancel it. It keeps its transport credit meanwhile, which limits the
// number of waiting requests and pushes back on clients.
//
// A request holds tokens of only one queue at a time. It acquires memory first, then tokens, then locks, and releases
// its tokens before it waits for memory or the network. Each kind of work has its own queue, so that a flood of one
// kind does not stop the others.
type diskQueues struct {
	reads  *semaphore.Weighted // clients' READs; see tokensFor
	writes *semaphore.Weighted // the payload of PREPAREs, and the READs of folds and repairs, for which writers wait
	index  *semaphore.Weighted // requests that need only the index and the headers
}

// The depth of a queue is its number of tokens. These depths keep an NVMe drive busy, and a hard disk still drains
// them in seconds.
const (
	readDepth  = wire.MaxRanges * 3 / 2
	writeDepth = 32
	indexDepth = 16
)

func newDiskQueues() diskQueues {
	return diskQueues{semaphore.NewWeighted(readDepth), semaphore.NewWeighted(writeDepth), semaphore.NewWeighted(indexDepth)}
}

// ringRanges is the number of ranges for one token if they need no thread each. A drive then has work from several
// batches while others are looked up and checked.
const ringRanges = 4

// tokensFor returns how many tokens a READ of so many ranges takes.
func (t *target) tokensFor(ranges int) int {
	if t.store.ReadMethod() == vfs.ByRing {
		return (ranges + ringRanges - 1) / ringRanges
	}
	return ranges
}

// acquireTokens waits for n tokens, which the caller must release. If the request is cancelled first, acquireTokens
// answers it and returns false.
func (q *request) acquireTokens(queue *semaphore.Weighted, n int) bool {
	if queue.TryAcquire(int64(n)) {
		return true
	}
	err := queue.Acquire(q.ctx, int64(n))
	if err != nil {
		q.fail(wire.StatusCancelled, err)
	}
	return err == nil
}

// enterQueue acquires one token, which the request holds until it replies or calls leaveQueue.
func (q *request) enterQueue(queue *semaphore.Weighted) bool {
	if !q.acquireTokens(queue, 1) {
		return false
	}
	q.queue = queue
	return true
}

func (q *request) leaveQueue() {
	if q.queue != nil {
		q.queue.Release(1)
		q.queue = nil
	}
}
