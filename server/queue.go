package server

import (
	"golang.org/x/sync/semaphore"

	"rfs/transport/wire"
)

// A goroutine that waits for a disk occupies a thread, and nothing can cancel it. So a request takes a place in a queue
// of its target before it calls the store. Without a free place it waits its turn, without a thread, and leaves when its
// client gives it up. It keeps its transport credit meanwhile, which bounds the waiting requests and makes clients wait.
//
// A request has places in one queue at a time. It takes them after its memory and before the locks, and gives them back
// before it waits for memory or for the network. Each kind of work has a queue of its own, so that a flood of one kind
// does not stop the others.
type diskQueues struct {
	reads  *semaphore.Weighted // clients' READs, with a place for each range
	writes *semaphore.Weighted // the payload of PREPAREs, and the READs of folds and repairs, for which writers wait
	index  *semaphore.Weighted // requests that need only the index and the headers
}

// The depths are the places of each queue. They keep an NVMe drive busy, and a hard disk clears them in seconds.
const (
	readDepth  = wire.MaxRanges * 3 / 2
	writeDepth = 32
	indexDepth = 16
)

func newDiskQueues() diskQueues {
	return diskQueues{semaphore.NewWeighted(readDepth), semaphore.NewWeighted(writeDepth), semaphore.NewWeighted(indexDepth)}
}

// takePlaces waits for n places, which the caller releases. If the request ends first, it answers it and returns false.
func (q *request) takePlaces(queue *semaphore.Weighted, n int) bool {
	if queue.TryAcquire(int64(n)) {
		return true
	}
	err := queue.Acquire(q.ctx, int64(n))
	if err != nil {
		q.fail(wire.StatusCancelled, err)
	}
	return err == nil
}

// enterQueue is takePlaces for one place, which the request has until its reply or leaveQueue.
func (q *request) enterQueue(queue *semaphore.Weighted) bool {
	if !q.takePlaces(queue, 1) {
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
