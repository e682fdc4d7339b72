package rdma

import (
	"runtime"
	"slices"
)

// busyPoller continuously polls all completion queues of a device when Config.Busy is set. It never sleeps while the
// device has queue pairs, so a completion costs neither an interrupt nor a wakeup.
type busyPoller struct {
	d      *device
	added  chan *qpair
	thread thread
}

func newBusyPoller(d *device) *busyPoller {
	p := &busyPoller{d: d, added: make(chan *qpair)}
	var err error
	if p.thread.near, err = nearCPUs("/sys", d.c.Name()); err != nil {
		d.f.cfg.Log.Warn("rdma: the poller runs on any processor, because those near the device are not known", "device", d.c.Name(), "err", err)
	}
	return p
}

// maxIdle is the number of empty polling rounds, some 50 us in all, after which the poller yields the processor.
const maxIdle = 500

// serve hands q to the poller, and waits until q has failed.
func (p *busyPoller) serve(q *qpair) {
	q.left = make(chan struct{})
	select {
	case p.added <- q:
		<-q.left
	case <-q.ctx.Done():
	}
}

// run polls until the device must be closed.
func (p *busyPoller) run() {
	defer p.thread.release()
	var all, busy []*qpair
	idle := 0 // rounds without a completion
	for {
		if len(all) == 0 {
			p.thread.release()
			select {
			case q := <-p.added:
				all = append(all, q)
			case <-p.d.ctx.Done():
				return
			}
		}
		select {
		case q := <-p.added:
			all = append(all, q)
		default:
		}
		busy = p.poll(all, busy[:0])
		if idle++; len(busy) == 0 && idle < maxIdle {
			continue
		}
		idle = 0
		// As in qpair.Run, let the woken goroutines run first, so that their new work is posted in one batch.
		runtime.Gosched()
		for _, q := range busy {
			if q.ctx.Err() == nil {
				q.postLeftover()
				q.countCalls()
				continue
			}
			all = slices.DeleteFunc(all, func(x *qpair) bool { return x == q })
			close(q.left)
		}
	}
}

// poll polls each completion queue once. It appends to busy the queue pairs that had completions or have failed.
func (p *busyPoller) poll(all, busy []*qpair) []*qpair {
	// Lock the thread while polling, or threads that the Go runtime starts from it would inherit its CPU
	// affinity.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	p.thread.pin()
	for _, q := range all {
		n, err := q.cq.Poll(q.wc[:])
		if err == nil {
			err = q.ctx.Err()
		}
		if n > 0 || err != nil {
			q.handle(n, err)
			busy = append(busy, q)
		}
	}
	return busy
}
