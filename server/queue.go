package server

import (
	"rfs/internal/base/fair"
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
	reads  *fair.Gate // clients' READs; see tokensFor
	writes *fair.Gate // the payload of PREPAREs, and the READs of folds and repairs, for which writers wait
	index  *fair.Gate // requests that need only the index and the headers
}

// The depth of a queue is its number of tokens. These depths keep an NVMe drive busy, and a hard disk still drains
// them in seconds.
const (
	readDepth  = wire.MaxRanges * 3 / 2
	writeDepth = 32
	indexDepth = 16
)

// quietTokens is the number of further tokens in each queue for users who have no other request there.
const quietTokens = 4

func newDiskQueues() diskQueues {
	queue := func(depth int64) *fair.Gate {
		g := new(fair.Gate)
		g.SetCapacity(depth, quietTokens)
		return g
	}
	return diskQueues{queue(readDepth), queue(writeDepth), queue(indexDepth)}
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

// acquireTokens waits for n tokens, which the request holds until it replies or calls leaveQueue. If the request is
// cancelled first, acquireTokens answers it and returns false.
func (q *request) acquireTokens(queue *fair.Gate, n int) bool {
	if err := queue.Enter(q.ctx, q.key, int64(n)); err != nil {
		q.fail(wire.StatusCancelled, err)
		return false
	}
	q.queue, q.tokens = queue, int64(n)
	return true
}

func (q *request) enterQueue(queue *fair.Gate) bool { return q.acquireTokens(queue, 1) }

// leaveQueue ends the request's use of the store.
func (q *request) leaveQueue() {
	if q.leaveDisk(); q.queue != nil {
		q.queue.Leave(q.key, q.tokens)
		q.queue = nil
	}
}
