package site

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"rfs/bench/internal/harness"
)

// linksPerWorker bounds the connections of a worker to each daemon.
const linksPerWorker = 2500

// tick is the resolution of a tally's timeline.
const tick = 100 * time.Millisecond

// A plan is the first message to a worker. The worker runs the clients whose number modulo Workers is Worker.
type plan struct {
	Config          string // path of client.toml
	Clients, Links  int
	Worker, Workers int
	Space           space
}

// An order is each further message. The worker answers the plan and each order with a tally.
type order struct {
	Load    load
	Clients int // those with a lower number take part
	Callers int // goroutines of all these clients together; 0: one each
	Begin   time.Time
	Time    time.Duration // callers begin operations for so long; 0: each does one
	Pace    time.Duration // a caller wants to begin an operation at this interval; 0: at full speed
	Abandon bool          // operations are cancelled after Time
}

// A tally counts what clients did for an order.
type tally struct {
	Done     int64   // in the unit of the load
	Timeline []int64 // the part of Done that ended in each tick of order.Time
	Requests int64   // commands and queries that were sent, with repetitions
	Lapsed   int     // clients that could not trust their caches at some time, because a heartbeat was late
	Failed   int     // callers that stopped at an error
	Error    string  // one of these errors
}

func (t *tally) add(u tally) {
	for i, n := range t.Timeline {
		u.Timeline[i] += n
	}
	*t = tally{
		t.Done + u.Done, u.Timeline, t.Requests + u.Requests, t.Lapsed + u.Lapsed,
		t.Failed + u.Failed, cmp.Or(t.Error, u.Error),
	}
}

// rateIn returns how much was done in a second, between two times since the load began. It is NaN if the timeline has
// no tick between them.
func (t *tally) rateIn(from, to time.Duration) float64 {
	var sum, seconds float64
	for i := int(from / tick); i < min(int(to/tick), len(t.Timeline)); i++ {
		sum, seconds = sum+float64(t.Timeline[i]), seconds+tick.Seconds()
	}
	return sum / seconds
}

// A crowd is the worker processes of a bed.
type crowd []workerProcess

type workerProcess struct {
	*harness.Server
	orders  *json.Encoder
	tallies *json.Decoder
}

// startCrowd returns when all clients have their sessions.
func startCrowd(ctx context.Context, work *harness.Workdir, p plan) (c crowd, _ error) {
	// Several workers together get more CPU time than the leader, so that requests queue there and not in a worker.
	p.Workers = min(p.Clients, max(4, runtime.NumCPU()/2, (p.Clients*p.Links-1)/linksPerWorker+1))
	for p.Worker = range p.Workers {
		w, err := startWorker(work)
		if err == nil {
			err = w.orders.Encode(p)
		}
		if err != nil {
			return nil, err
		}
		c = append(c, w)
	}
	_, err := c.await(ctx)
	return c, err
}

// startWorker starts a worker whose standard input is a socket, for messages in both directions.
func startWorker(work *harness.Workdir) (w workerProcess, _ error) {
	self, err := os.Executable()
	if err != nil {
		return w, err
	}
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return w, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "worker"), os.NewFile(uintptr(pair[1]), "orders")
	defer theirs.Close()
	cmd := exec.Command(self, WorkerCommand)
	cmd.Stdin = theirs
	s, err := work.Serve("worker", cmd)
	if err != nil {
		return w, errors.Join(err, ours.Close())
	}
	work.OnClose(func() error {
		s.Kill() // the cluster is about to be removed, so its sessions need not end
		return ours.Close()
	})
	return workerProcess{s, json.NewEncoder(ours), json.NewDecoder(ours)}, nil
}

func (c crowd) send(o order) error {
	for _, w := range c {
		if err := w.orders.Encode(o); err != nil {
			return w.ended(err)
		}
	}
	return nil
}

// await returns the sum of the workers' next tallies. It kills the workers if ctx ends.
func (c crowd) await(ctx context.Context) (sum tally, _ error) {
	defer context.AfterFunc(ctx, func() {
		for _, w := range c {
			w.Kill()
		}
	})()
	for _, w := range c {
		var t tally
		if err := w.tallies.Decode(&t); err != nil {
			return sum, cmp.Or(context.Cause(ctx), w.ended(err))
		}
		sum.add(t)
	}
	return sum, nil
}

func (w workerProcess) ended(err error) error {
	return fmt.Errorf("a worker has ended (%w): %.4000s", err, cmp.Or(w.Output(), "has the machine run out of memory?"))
}
