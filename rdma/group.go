package rdma

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"

	"rfs/verbs"
)

// A group is a completion queue with the queue pairs and the pools that complete there. One goroutine, its poller,
// handles all completions, so a queue pair without any costs it nothing. Other goroutines reach the poller's state
// only through do.
type group struct {
	d      *device
	cq     *verbs.CQ
	taken  atomic.Int64          // entries of cq that members may fill; changed under groups.mu
	pools  []*pool               // guarded by groups.mu
	broken atomic.Pointer[error] // why cq can no longer be polled

	asked atomic.Bool // there are tasks
	mu    sync.Mutex  // guards the two fields below
	tasks []func()
	wake  context.CancelFunc // ends sleep

	// These fields belong to the poller.
	sleep   context.Context
	due     []func() // tasks that wait for earlier completions
	ahead   int      // the most completions that they still wait for
	byEpoch map[uint32]*qpair
	byNum   map[uint32]*qpair
	polled  map[uint32]*pool // by epoch
	touched []*qpair         // those with completions in wc
	wc      [64]verbs.WC
	calls   uint64
	closed  bool
}

func newGroup(d *device, depth int) (*group, error) {
	cq, err := d.c.CreateCQ(depth)
	if err != nil {
		return nil, err
	}
	g := &group{d: d, cq: cq, byEpoch: map[uint32]*qpair{}, byNum: map[uint32]*qpair{}, polled: map[uint32]*pool{}}
	g.sleep, g.wake = context.WithCancel(d.ctx)
	d.f.stats.cqs.Add(1)
	if d.poller != nil {
		d.poller.added <- g
	} else {
		d.f.wg.Go(g.run)
	}
	return g, nil
}

// do has the poller call f when it has handled all completions that are in the queue now, and waits for that. The
// caller must not be a poller, and holds a reference to the device.
func (g *group) do(f func()) {
	done := make(chan struct{})
	g.mu.Lock()
	g.tasks = append(g.tasks, func() {
		f()
		close(done)
	})
	g.asked.Store(true)
	g.wake()
	g.mu.Unlock()
	<-done
}

// add makes the poller handle the completions of q, which is not connected yet. The completion of a shared receive
// has only the number of its queue pair, which an earlier one may have had. Since add waits for the completions that
// are in the queue, q never gets a message of that one's peer.
func (g *group) add(q *qpair) {
	g.do(func() {
		g.byEpoch[q.epoch], g.byNum[q.qp.Num()] = q, q
		if q.pool != nil {
			g.polled[q.pool.epoch] = q.pool
		}
		if err := g.broken.Load(); err != nil {
			q.abort(*err)
		}
	})
}

// remove handles the completions that q has now. The poller does not touch q afterwards.
func (g *group) remove(q *qpair) {
	g.do(func() {
		delete(g.byEpoch, q.epoch)
		delete(g.byNum, q.qp.Num())
	})
}

// close ends a group without members.
func (g *group) close() error {
	g.do(func() {
		g.closed = true
		g.wake()
	})
	g.d.f.stats.cqs.Add(-1)
	return g.cq.Close()
}

// run is the poller of a device without a busyPoller.
func (g *group) run() {
	for !g.closed && g.d.ctx.Err() == nil {
		// Let the goroutines that the completions woke run first, so that their new work is posted in one call. But
		// if more completions wait, they may be those of other peers.
		if n := g.poll(true); n > 0 && n < len(g.wc) {
			runtime.Gosched()
		}
		g.finish()
	}
}

// poll handles a batch of completions, and returns their number. If wait is set, it sleeps until there is a
// completion or a task. The poller then calls finish, unless there was neither.
func (g *group) poll(wait bool) (n int) {
	if g.due == nil && g.asked.Load() {
		g.takeTasks()
	}
	wait = wait && g.due == nil
	var err error
	switch {
	case g.broken.Load() != nil:
		if wait {
			<-g.sleep.Done()
		}
	case wait:
		if n, err = g.cq.Next(g.sleep, g.wc[:]); err != nil && g.sleep.Err() != nil {
			return 0
		}
	default:
		n, err = g.cq.Poll(g.wc[:])
	}
	if err != nil {
		g.fail(err)
		n = 0
	}
	if g.ahead -= n; n < len(g.wc) {
		g.ahead = 0
	}
	g.complete(g.wc[:n])
	return n
}

func (g *group) takeTasks() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.due, g.tasks, g.ahead = g.tasks, nil, int(g.taken.Load())
	g.asked.Store(false)
	g.sleep, g.wake = context.WithCancel(g.d.ctx)
}

// complete gives each completion to its queue pair.
func (g *group) complete(wc []verbs.WC) {
	for i := range wc {
		w := &wc[i]
		epoch := uint32(w.ID >> 32)
		q, p := g.byEpoch[epoch], g.polled[epoch]
		if p != nil {
			q = g.byNum[w.QPNum]
		}
		if q == nil {
			g.d.f.stats.stale.Add(1)
		} else {
			if q.begin(len(wc) > 1) {
				g.touched = append(g.touched, q)
			}
			q.complete(w)
		}
		if p != nil {
			if err := p.recycle(slotOf(w)); err != nil {
				g.fail(err)
			}
		}
	}
	for _, q := range g.touched {
		q.settle()
	}
}

// finish posts the work that was left to the poller, and runs the tasks that are due.
func (g *group) finish() {
	for _, q := range g.touched {
		q.postLeftover()
	}
	clear(g.touched)
	g.touched = g.touched[:0]
	s := g.cq.Stats()
	calls := s.Polls + s.Spins + s.Arms + s.Waits
	g.d.f.stats.calls.Add(int64(calls - g.calls))
	g.calls = calls
	if g.ahead <= 0 {
		for _, task := range g.due {
			task()
		}
		g.due = nil
	}
}

// fail ends all queue pairs of the group. New ones go to other groups.
func (g *group) fail(err error) {
	if g.broken.CompareAndSwap(nil, &err) {
		for _, q := range g.byEpoch {
			q.abort(err)
		}
	}
}
