package rdma

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"unsafe"

	"rfs/transport/arena"
	"rfs/verbs"
)

// device is an open device, with the memory regions that its queue pairs share. After an error it accepts no new queue
// pairs, and is closed when its last queue pair is. It is reopened when a link needs it.
type device struct {
	f      *Fabric
	c      *verbs.Context
	pd     *verbs.PD
	ctx    context.Context // ends when the device must be closed
	cancel context.CancelFunc
	poller *busyPoller // nil if each group polls for itself

	groups   groups
	messages *arena.Arena

	// guarded by f.mu
	users   int // queue pairs, including those that are being made
	qps     map[*qpair]struct{}
	retired bool

	regions atomic.Pointer[[]region] // sorted by address
	mu      sync.Mutex               // held while the regions change
}

// region is a chunk of an arena, or a program's buffer (expose.go), that is registered with the device.
type region struct {
	base, end  uint64
	lkey, rkey uint32
	mr         *verbs.MR
}

func newRegion(mr *verbs.MR) region {
	return region{mr.Addr(0), mr.Addr(len(mr.Bytes())), mr.LKey(), mr.RKey(), mr}
}

var errNotArena = errors.New("rdma: the memory of a call must come from the arena")

func addrOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

// region returns the region that contains b. If there is none, it registers newly mapped arena chunks and looks again.
func (d *device) region(b []byte) (region, error) {
	if r, ok := d.find(b); ok {
		return r, nil
	}
	if err := d.register(); err != nil {
		return region{}, err
	}
	if r, ok := d.find(b); ok {
		return r, nil
	}
	return region{}, errNotArena
}

func (d *device) find(b []byte) (region, bool) {
	at, regions := addrOf(b), *d.regions.Load()
	i := sort.Search(len(regions), func(i int) bool { return regions[i].end > at })
	if i < len(regions) && regions[i].base <= at && at+uint64(len(b)) <= regions[i].end {
		return regions[i], true
	}
	return region{}, false
}

func (d *device) register() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	regions := slices.Clone(*d.regions.Load())
	var err error
	access := verbs.LocalWrite | verbs.RemoteRead | verbs.RemoteWrite
	add := func(mem []byte) {
		if _, known := d.find(mem); known || err != nil {
			return
		}
		var mr *verbs.MR
		if mr, err = d.pd.RegMR(mem, access); err == nil {
			regions = append(regions, newRegion(mr))
			d.f.stats.regions.Add(1)
		}
	}
	d.f.cfg.Memory.Chunks(add)
	access = verbs.LocalWrite // peers need no access to the message buffers
	d.messages.Chunks(add)
	d.setRegions(regions)
	return err
}

// serve handles the device's events until the device must be closed, and closes it.
func (d *device) serve() {
	e, err := d.c.NextEvent(d.ctx)
	for ; err == nil && d.ctx.Err() == nil; e, err = d.c.NextEvent(d.ctx) {
		d.handleEvent(e)
	}
	if d.ctx.Err() == nil {
		d.fail(0, fmt.Errorf("rdma: %s: %w", d.c.Name(), err))
		<-d.ctx.Done()
	}
	if err := d.close(); err != nil {
		d.f.cfg.Log.Error("rdma: could not close a device", "device", d.c.Name(), "err", err)
	}
}

func (d *device) handleEvent(e verbs.Event) {
	switch e.Type {
	case verbs.EventDeviceFatal, verbs.EventCQError, verbs.EventSRQError:
		d.fail(0, fmt.Errorf("rdma: %s: %v", d.c.Name(), e))
	case verbs.EventPortError, verbs.EventLIDChange:
		d.fail(e.Port, fmt.Errorf("rdma: %s: %v", d.c.Name(), e))
	case verbs.EventGIDChange, verbs.EventPortActive:
		d.f.mu.Lock()
		defer d.f.mu.Unlock()
		d.f.ports = nil
	case verbs.EventQPFatal, verbs.EventQPReqError, verbs.EventQPAccess:
		d.f.mu.Lock()
		defer d.f.mu.Unlock()
		for q := range d.qps {
			if q.qp == e.QP {
				q.fail(fmt.Errorf("rdma: %s: %v", d.c.Name(), e))
			}
		}
	}
}

// fail ends the queue pairs of a port (0: of all ports), and retires the device.
func (d *device) fail(port int, err error) {
	d.f.cfg.Log.Warn("rdma: device failed, its links end", "device", d.c.Name(), "err", err)
	d.f.stats.deviceErr.Add(1)
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	d.retire()
	for q := range d.qps {
		if port == 0 || q.path.Port == port {
			q.fail(err)
		}
	}
}

// retire stops new queue pairs from being created on the device. f.mu is held.
func (d *device) retire() {
	d.retired = true
	d.f.ports = nil
	if d.f.devices[d.c.Name()] == d {
		delete(d.f.devices, d.c.Name())
	}
	if d.users == 0 {
		d.cancel()
	}
}

// release drops one reference to the device. q is the closed queue pair, or nil if its creation failed.
func (d *device) release(q *qpair) {
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	delete(d.qps, q)
	d.users--
	if d.retired && d.users == 0 {
		d.cancel()
	}
}

func (d *device) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var errs []error
	for _, r := range *d.regions.Swap(&[]region{}) {
		errs = append(errs, r.mr.Close())
		d.f.stats.regions.Add(-1)
	}
	return errors.Join(append(errs, d.pd.Close(), d.c.Close())...)
}
