package verbs

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"rfs/cgo/ibverbs"
)

// Library returns the provider that uses libibverbs, which it opens once. If libibverbs is
// not installed, or this binary was built without RDMA, the error says so and wraps
// errors.ErrUnsupported.
var Library = sync.OnceValues(func() (Provider, error) {
	l, err := ibverbs.Load("")
	if err != nil {
		if !errors.Is(err, errors.ErrUnsupported) {
			err = fmt.Errorf("%w: %w: install rdma-core (Debian: ibverbs-providers, Fedora: libibverbs)", errors.ErrUnsupported, err)
		}
		return nil, err
	}
	return FromLib(l), nil
})

// FromLib returns the provider that uses l.
func FromLib(l *ibverbs.Lib) Provider { return &library{l} }

type library struct{ l *ibverbs.Lib }

// list calls f with each device. A kernel without InfiniBand has no device.
func (p *library) list(f func(name string, d *ibverbs.Device)) error {
	l, err := p.l.GetDeviceList()
	switch {
	case errors.Is(err, syscall.ENOSYS):
		return nil
	case err != nil:
		return fmt.Errorf("verbs: list the devices: %w", err)
	}
	defer p.l.FreeDeviceList(l)
	for _, d := range l.Devices() {
		f(p.l.GetDeviceName(d), d)
	}
	return nil
}

func (p *library) Devices() (names []string, err error) {
	err = p.list(func(name string, _ *ibverbs.Device) { names = append(names, name) })
	return names, err
}

func (p *library) Open(name string) (DeviceProvider, error) {
	var c *ibverbs.Context
	oerr := ErrNoDevice
	err := p.list(func(n string, d *ibverbs.Device) {
		if n == name {
			c, oerr = p.l.OpenDevice(d)
		}
	})
	if err = errors.Join(err, oerr); c == nil {
		return nil, err
	}
	async, err := newEventFD(c.AsyncFD(), name+" events")
	if err != nil {
		return nil, errors.Join(err, p.l.CloseDevice(c))
	}
	d := &device{l: p.l, c: c, async: async, cqs: map[*cqueue]bool{}}
	d.next.Store(rand.Uint32()) // a random start spreads the host's processes over the vectors
	return d, nil
}

type device struct {
	l     *ibverbs.Lib
	c     *ibverbs.Context
	async *eventFD
	next  atomic.Uint32 // counter for assigning completion vectors in turn

	mu  sync.Mutex
	cqs map[*cqueue]bool
}

func (d *device) QueryDevice() (DeviceAttr, error)     { return d.l.QueryDevice(d.c) }
func (d *device) QueryPort(port int) (PortAttr, error) { return d.l.QueryPort(d.c, port) }

func (d *device) QueryPKey(port, index int) (uint16, error) { return d.l.QueryPKey(d.c, port, index) }

func (d *device) QueryGIDs() ([]GIDEntry, error) {
	for size := 64; ; size *= 4 {
		table := make([]GIDEntry, size)
		n, err := d.l.QueryGIDTable(d.c, table)
		if errors.Is(err, syscall.EINVAL) && size < 1<<16 {
			continue // the table is too small
		}
		if errors.Is(err, syscall.ENOSYS) {
			return nil, fmt.Errorf("libibverbs cannot list GIDs: install rdma-core 33 or newer: %w", err)
		}
		return table[:n], err
	}
}

func (d *device) Close() error {
	d.async.close()
	return d.l.CloseDevice(d.c)
}

func (d *device) NextEvent(ctx context.Context) (EventProvided, error) {
	var e ibverbs.AsyncEvent
	if err := d.async.wait(ctx, nil, func() error { return d.l.GetAsyncEvent(d.c, &e) }); err != nil {
		return EventProvided{}, err
	}
	defer d.l.AckAsyncEvent(&e) // the event's object cannot be destroyed before this acknowledgement
	out := EventProvided{Type: EventType(e.Type)}
	switch out.Type {
	case EventQPFatal, EventQPReqError, EventQPAccess, EventEstablished, EventLastWQE:
		out.QPN = e.QPNum()
	case EventCQError:
		d.mu.Lock()
		defer d.mu.Unlock()
		for q := range d.cqs {
			if e.Is(q.cq) {
				out.CQ = q
			}
		}
	case EventPortActive, EventPortError, EventLIDChange, EventPKeyChange, EventReregister, EventGIDChange:
		out.Port = e.Port()
	}
	return out, nil
}

func (d *device) AllocPD() (PDProvider, error) {
	pd, err := d.l.AllocPD(d.c)
	if err != nil {
		return nil, err
	}
	return &domain{d.l, pd}, nil
}

type domain struct {
	l  *ibverbs.Lib
	pd *ibverbs.PD
}

func (p *domain) Dealloc() error { return p.l.DeallocPD(p.pd) }

func (p *domain) RegMR(mem []byte, access Access) (MRProvider, error) {
	// Relaxed ordering lets the PCIe host bridge write payload in any order. The completion is still written after the
	// payload.
	at := unsafe.Pointer(unsafe.SliceData(mem))
	mr, err := p.l.RegMRIova2(p.pd, at, len(mem), uint32(access)|ibverbs.AccessRelaxedOrdering)
	if errors.Is(err, syscall.ENOSYS) {
		mr, err = p.l.RegMR(p.pd, at, len(mem), uint32(access))
	}
	if err != nil {
		return nil, err
	}
	return &region{p.l, mr, mr.LKey(), mr.RKey()}, nil
}

type region struct {
	l          *ibverbs.Lib
	mr         *ibverbs.MR
	lkey, rkey uint32
}

func (m *region) LKey() uint32 { return m.lkey }
func (m *region) RKey() uint32 { return m.rkey }
func (m *region) Dereg() error { return m.l.DeregMR(m.mr) }

// vector returns the completion vector of the next queue. Each has an interrupt of its own, which the driver gives to
// one processor.
func (d *device) vector() int { return int(d.next.Add(1) % uint32(max(d.c.CompVectors(), 1))) }

func (d *device) CreateCQ(depth int) (CQProvider, error) {
	ch, err := d.l.CreateCompChannel(d.c)
	if err != nil {
		return nil, fmt.Errorf("completion channel: %w", err)
	}
	q := &cqueue{d: d, ch: ch}
	if q.events, err = newEventFD(ch.FD(), "completion channel"); err == nil {
		if q.cq, err = d.l.CreateCQ(d.c, depth, ch, d.vector()); err != nil {
			q.events.close()
		}
	}
	if err != nil {
		return nil, errors.Join(err, d.l.DestroyCompChannel(ch))
	}
	// Events need not be acknowledged until the queue is destroyed. Each acknowledgement takes a lock in C, so they
	// are counted here and acknowledged all at once.
	q.readEvent = func() error {
		err := d.l.GetCQEvent(ch)
		if err == nil {
			q.unacked.Add(1)
		}
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cqs[q] = true
	return q, nil
}

type cqueue struct {
	d         *device
	ch        *ibverbs.CompChannel
	cq        *ibverbs.CQ
	events    *eventFD
	readEvent func() error
	unacked   atomic.Int64 // events that were read but not yet acknowledged
}

func (q *cqueue) Depth() int                { return q.cq.CQE() }
func (q *cqueue) Poll(wc []WC) (int, error) { return ibverbs.PollCQ(q.cq, wc) }
func (q *cqueue) Arm(solicited bool) error  { return ibverbs.ReqNotifyCQ(q.cq, solicited) }

func (q *cqueue) Spin(wc []WC, d time.Duration) (int, error) {
	return ibverbs.SpinCQ(q.cq, wc, int64(d))
}

func (q *cqueue) Wait(ctx context.Context, ready func() bool) error {
	return q.events.wait(ctx, ready, q.readEvent)
}

func (q *cqueue) Destroy() error {
	q.events.close() // returns when nobody waits any more
	q.d.l.AckCQEvents(q.cq, int(q.unacked.Swap(0)))
	if err := q.d.l.DestroyCQ(q.cq); err != nil {
		return err
	}
	q.d.mu.Lock()
	delete(q.d.cqs, q)
	q.d.mu.Unlock()
	return q.d.l.DestroyCompChannel(q.ch)
}

func (p *domain) CreateQP(send, recv CQProvider, c *QPCap) (QPProvider, error) {
	return p.createQP(send, recv, nil, c)
}

func (p *domain) createQP(send, recv CQProvider, srq *ibverbs.SRQ, c *QPCap) (QPProvider, error) {
	qp, err := p.l.CreateQPWithSRQ(p.pd, send.(*cqueue).cq, recv.(*cqueue).cq, srq, c)
	if err != nil {
		return nil, err
	}
	return &qpair{p.l, qp, qp.Num()}, nil
}

type qpair struct {
	l   *ibverbs.Lib
	qp  *ibverbs.QP
	num uint32
}

func (q *qpair) Num() uint32                         { return q.num }
func (q *qpair) Modify(a *QPAttr, mask uint32) error { return q.l.ModifyQP(q.qp, a, mask) }
func (q *qpair) Destroy() error                      { return q.l.DestroyQP(q.qp) }

// QueryECE and SetECE implement Enhancer.
func (q *qpair) QueryECE() (ECE, error) { return q.l.QueryECE(q.qp) }
func (q *qpair) SetECE(e ECE) error     { return q.l.SetECE(q.qp, e) }

func (q *qpair) State() (QPState, error) {
	s, err := q.l.QueryQP(q.qp)
	return QPState(s), err
}

func (q *qpair) PostSend(wr []SendWR, sge []SGE) (int, error) { return ibverbs.PostSend(q.qp, wr, sge) }
func (q *qpair) PostRecv(wr []RecvWR, sge []SGE) (int, error) { return ibverbs.PostRecv(q.qp, wr, sge) }

// CreateSRQ implements Sharer.
func (p *domain) CreateSRQ(depth int) (SRQProvider, error) {
	srq, err := p.l.CreateSRQ(p.pd, depth, 1)
	if err != nil {
		return nil, err
	}
	return &sharedQueue{p, srq}, nil
}

type sharedQueue struct {
	p   *domain
	srq *ibverbs.SRQ
}

func (s *sharedQueue) CreateQP(send, recv CQProvider, c *QPCap) (QPProvider, error) {
	return s.p.createQP(send, recv, s.srq, c)
}

func (s *sharedQueue) PostRecv(wr []RecvWR, sge []SGE) (int, error) {
	return ibverbs.PostSRQRecv(s.srq, wr, sge)
}

func (s *sharedQueue) Destroy() error { return s.p.l.DestroySRQ(s.srq) }
