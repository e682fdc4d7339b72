package rdma

import (
	"runtime"
	"slices"
)

// busyPoller continuously polls the groups of a device, usually one, when Config.Busy is set. It never sleeps while
// the device has queue pairs, so a completion costs neither an interrupt nor a wakeup.
type busyPoller struct {
	d      *device
	added  chan *group
	thread thread
}

func newBusyPoller(d *device) *busyPoller {
	p := &busyPoller{d: d, added: make(chan *group)}
	var err error
	if p.thread.near, err = nearCPUs("/sys", d.c.Name()); err != nil {
		d.f.cfg.Log.Warn("rdma: the poller runs on any processor, because those near the device are not known", "device", d.c.Name(), "err", err)
	}
	return p
}

// maxIdle is the number of empty polling rounds, some 50 us in all, after which the poller yields the processor.
const maxIdle = 500

// run polls until the device must be closed.
func (p *busyPoller) run() {
	defer p.thread.release()
	var all []*group
	idle := 0 // rounds without a completion
	for p.d.ctx.Err() == nil {
		if len(all) == 0 {
			p.thread.release()
			select {
			case g := <-p.added:
				all = append(all, g)
			case <-p.d.ctx.Done():
				return
			}
		}
		select {
		case g := <-p.added:
			all = append(all, g)
		default:
		}
		busy, more := p.poll(all)
		if idle++; !busy && idle < maxIdle {
			continue
		}
		idle = 0
		if !more {
			runtime.Gosched() // as in group.run
		}
		all = slices.DeleteFunc(all, func(g *group) bool {
			g.finish()
			return g.closed
		})
	}
}

// poll polls each completion queue once. It reports whether there were completions or tasks, and whether more
// completions wait.
func (p *busyPoller) poll(all []*group) (busy, more bool) {
	// Lock the thread while polling, or threads that the Go runtime starts from it would inherit its CPU
	// affinity.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	p.thread.pin()
	for _, g := range all {
		n := g.poll(false)
		busy, more = busy || n > 0 || g.due != nil, more || n == len(g.wc)
	}
	return busy, more
}
