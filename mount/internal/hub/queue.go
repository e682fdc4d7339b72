package hub

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/parallel"
	"rfs/internal/mountapi/ring"
)

// An Op is a request that has passed the checks.
type Op struct {
	File   File
	Offset int64
	Bytes  []byte // a part of Region
	Region *Region
	Hurry  bool // it has the flag ring.Hurry

	queue   *queue
	tag     uint64
	at      int      // of Bytes in Region
	binding *binding // nil after Done
	write   bool
}

// Done completes the request with a count of bytes, a negative errno, or a fallback code such as ring.Unbound. Bytes
// and File must not be used after it.
func (op *Op) Done(result int64) {
	if result == -int64(unix.EINTR) { // the ring or the mount is shutting down
		result = ring.Unbound
	}
	op.Region.release()
	op.binding.release()
	op.binding = nil
	op.queue.complete(op.tag, result)
}

// A queue is the mount's end of a ring.
type queue struct {
	ring.Shared
	of     *session
	memory *Region
	bell   *os.File // the eventfd
	stop   context.CancelFunc
	ended  chan struct{}
	tasks  sync.WaitGroup
	taken  uint32 // number of requests taken from the ring; used only by run

	mu        sync.Mutex
	completed uint32
}

func newQueue(s *session, memory *Region, entries, bell int) *queue {
	memory.keep = true // the program must still be able to read the last completions, and Ended
	return &queue{Shared: ring.Lay(memory.memory, entries), of: s, memory: memory, bell: os.NewFile(uintptr(bell), "eventfd"), ended: make(chan struct{})}
}

func (q *queue) start(ctx context.Context) {
	ctx, q.stop = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = q.bell.Close() })
	q.of.hub.counts.rings.Add(1)
	go func() {
		defer close(q.ended)
		defer q.of.hub.counts.rings.Add(-1)
		if q.run(ctx); ctx.Err() == nil {
			q.of.end()
		}
		q.tasks.Wait()
		if !q.of.hub.isPassed() {
			q.Ended.Store(1)
			q.Wake()
		}
		q.memory.release()
	}()
}

// run takes requests until ctx ends, or the program breaks the ring's rules.
func (q *queue) run(ctx context.Context) {
	bell, err := q.bell.SyscallConn()
	ready := func(uintptr) bool { // the poller reports each write to the eventfd, even if nobody reads it
		if q.hasRequests() {
			return true
		}
		q.Asleep.Swap(1) // under the race detector, a Store could be reordered with the next load
		return q.hasRequests()
	}
	for err == nil && ctx.Err() == nil {
		q.poll(ctx)
		if bell.Read(ready) != nil || !q.of.hub.beginWork(ctx, &q.of.busy) {
			return
		}
		if !q.startSubmitted(ctx) {
			q.of.hub.cfg.Log.Debug("a program has more requests than its ring has entries; its session ends", "pid", q.of.by.PID)
			return
		}
		q.of.busy.Add(-1)
	}
}

func (q *queue) hasRequests() bool { return q.Submitted.Load() != q.taken }

// poll busy-waits for a request, for up to Config.Poll.
func (q *queue) poll(ctx context.Context) {
	if limit := q.of.hub.cfg.Poll; limit > 0 {
		for began := time.Now(); !q.hasRequests() && time.Since(began) < limit && ctx.Err() == nil; {
			runtime.Gosched()
		}
	}
}

// startSubmitted starts the submitted requests. It reports false if the program has submitted more than the ring
// holds. A batch costs one allocation, and one more for each task.
func (q *queue) startSubmitted(ctx context.Context) bool {
	n := q.Submitted.Load() - q.taken
	q.mu.Lock()
	free := uint32(len(q.Requests)) - (q.taken - q.completed)
	q.mu.Unlock()
	if n > free {
		return false
	}
	ops, last := q.admit(int(n))
	// Move short reads to the front. Everything else keeps its order, so that sequential reads and writes start in
	// sequence.
	slices.SortStableFunc(ops, func(a, b Op) int { return a.rank() - b.rank() })
	for len(ops) > 0 {
		n := 1
		for n < len(ops) && (ops[n].rank() == 0 || ops[n].continues(&ops[n-1])) {
			n++
		}
		task := ops[:n]
		if ops = ops[n:]; len(ops) == 0 && last {
			if q.carryOut(ctx, task); task[0].Hurry {
				q.linger()
			}
		} else {
			q.spawn(ctx, task)
		}
	}
	return true
}

func (op *Op) rank() int {
	if op.write || len(op.Bytes) > ring.ShortRead {
		return 1
	}
	return 0
}

// joinWithin bounds long reads that become one: they lie between two multiples of it in their file. It is the usual
// size of a stripe. A read of a stripe takes as many READs as one of a quarter, and a longer one would save none.
const joinWithin = 4 << 20

// continues reports whether op and last are long reads that can become one.
func (op *Op) continues(last *Op) bool {
	n := len(last.Bytes)
	return !op.write && !last.write && last.rank() == 1 && op.binding == last.binding && op.Hurry == last.Hurry &&
		op.Region == last.Region && op.at == last.at+n && op.Offset == last.Offset+int64(n) &&
		last.Offset/joinWithin == (op.Offset+int64(len(op.Bytes))-1)/joinWithin
}

// Joined returns the bytes of all the long reads in one call of Files.Read.
func Joined(ops []Op) []byte {
	last := &ops[len(ops)-1]
	end := last.at + len(last.Bytes)
	return last.Region.memory[ops[0].at:end:end]
}

// admit copies n requests from the ring, completes those that it refuses, and returns the others. It reports whether
// the program waits for them all.
func (q *queue) admit(n int) (ops []Op, last bool) {
	ops = make([]Op, 0, n)
	q.of.mu.RLock()
	defer q.of.mu.RUnlock()
	for range n {
		r := q.Requests[q.taken%uint32(len(q.Requests))]
		q.taken++
		last = r.Flags&ring.Last != 0
		var op Op
		if refusal := q.of.admit(&r, &op); refusal != 0 {
			q.complete(r.Tag, refusal)
			continue
		}
		op.queue, op.write = q, r.Op == ring.Write
		ops = append(ops, op)
	}
	return ops, last
}

// spawn runs requests in a new goroutine. If the user already has maxTasks of them, it runs the requests in the ring's
// goroutine instead.
func (q *queue) spawn(ctx context.Context, ops []Op) {
	tasks := q.of.user.tasks
	select {
	case tasks <- struct{}{}:
		q.of.busy.Add(1)
		q.tasks.Go(func() {
			defer q.of.busy.Add(-1)
			parallel.GrowStack()
			q.carryOut(ctx, ops)
			<-tasks
		})
	default:
		q.carryOut(ctx, ops)
	}
}

func (q *queue) carryOut(ctx context.Context, ops []Op) {
	defer func() {
		if v := recover(); v != nil {
			q.of.hub.cfg.Log.Error("bug: a request of a ring panicked, and is answered with EIO", "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			for i := range ops {
				if ops[i].binding != nil {
					ops[i].Done(-int64(unix.EIO))
				}
			}
		}
	}()
	if files := q.of.hub.cfg.Files; ops[0].write {
		files.Write(ctx, q.of.by, &ops[0])
	} else {
		files.Read(ctx, q.of.by, ops)
	}
}

func (q *queue) complete(tag uint64, result int64) {
	q.of.hub.counts.note(result)
	q.mu.Lock()
	q.Completions[q.completed%uint32(len(q.Completions))] = ring.Completion{Tag: tag, Result: result}
	q.completed++
	q.Completed.Swap(q.completed)
	due := func() bool { return int32(q.completed-q.WakeAt.Load()) >= 0 }
	wake := q.Waiting.Load() != 0 && due() && q.Waiting.Swap(0) != 0
	if wake && !due() { // the program has seen this completion by itself, and waits for a later one
		wake = false
		q.Waiting.Store(1)
	}
	q.mu.Unlock()
	if wake {
		q.Wake()
	}
}
