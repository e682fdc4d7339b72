package roce

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
	"rfs/verbs/internal/srq"
	"rfs/verbs/soft"
)

// Carriers opens the carriers of one kind.
type Carriers interface {
	// Names returns the names of the available devices.
	Names() ([]string, error)
	Open(name string) (Carrier, error)
}

// Provider implements verbs.Provider with carriers.
type Provider struct {
	carriers Carriers

	mu      sync.Mutex
	devices map[string]*device // the open ones
}

// New returns a provider whose devices are the carriers.
func New(c Carriers) *Provider { return &Provider{carriers: c, devices: map[string]*device{}} }

// Devices implements verbs.Provider.
func (p *Provider) Devices() ([]string, error) { return p.carriers.Names() }

// Open implements verbs.Provider. If a device is opened several times, the handles share one carrier. A carrier that
// has failed is replaced by a new one.
func (p *Provider) Open(name string) (verbs.DeviceProvider, error) { return p.open(name, false) }

// Copying returns a provider with the same devices, for memory that may be unmapped while they are open. Such memory
// is never passed to a Lender, so payload from it is copied.
func (p *Provider) Copying() verbs.Provider { return copying{p} }

type copying struct{ *Provider }

func (c copying) Open(name string) (verbs.DeviceProvider, error) { return c.open(name, true) }

func (p *Provider) open(name string, copies bool) (verbs.DeviceProvider, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.devices[name]
	if d == nil || d.failed.Load() {
		c, err := p.carriers.Open(name)
		if err != nil {
			return nil, err
		}
		d = &device{p: p, name: name, carrier: c, mem: soft.NewMemory(rand.Uint32()), qps: map[uint32]*qpair{}, nextQP: rand.Uint32()}
		p.devices[name] = d
		d.wg.Go(d.receive)
	}
	d.opens++
	return &handle{device: d, copies: copies, events: make(chan verbs.EventProvided, 64)}, nil
}

// device is an open carrier with its queue pairs and regions.
type device struct {
	p       *Provider
	name    string
	carrier Carrier
	mem     *soft.Memory
	wg      sync.WaitGroup // waits for the receiving goroutine
	opens   int            // guarded by p.mu
	stats   counters
	failed  atomic.Bool // the carrier has failed

	mu     sync.RWMutex // guards the fields below
	qps    map[uint32]*qpair
	nextQP uint32
}

// counters count packets.
type counters struct{ sent, sentAgain, received, duplicate, strange, damaged, marked atomic.Int64 }

// Stats describes a device. It counts packets since the device was opened.
type Stats struct {
	Received  int64
	Strange   int64 // dropped: not a RoCE packet, or not from the peer of a connected queue pair
	Damaged   int64 // dropped: wrong ICRC
	Again     int64 // sent again
	Sent      int64
	Duplicate int64 // duplicates received, and not executed again
	Marked    int64 // received with a congestion mark (ECN)
	Window    int64 // sum of the queue pairs' congestion windows, in bytes
	Counts          // zero except on DPDK ports
}

// Stats returns the counts of an open device, or zeros.
func (p *Provider) Stats(name string) Stats { return p.AllStats()[name] }

// AllStats returns the counts of all open devices by name.
func (p *Provider) AllStats() map[string]Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[string]Stats{}
	for name, d := range p.devices {
		c := &d.stats
		s := Stats{Received: c.received.Load(), Strange: c.strange.Load(), Damaged: c.damaged.Load(), Again: c.sentAgain.Load(),
			Sent: c.sent.Load(), Duplicate: c.duplicate.Load(), Marked: c.marked.Load(), Window: d.window()}
		if c, ok := d.carrier.(Counter); ok {
			s.Counts = c.Count()
		}
		all[name] = s
	}
	return all
}

// window returns how many bytes the connected queue pairs may have under way.
func (d *device) window() (bytes int64) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for _, q := range d.qps {
		q.mu.Lock()
		if q.state == verbs.QPRTS {
			bytes += int64(q.out.window.size * q.mtu)
		}
		q.mu.Unlock()
	}
	return bytes
}

// receive gives each packet that arrives to its queue pair.
func (d *device) receive() {
	flow := &Flow{To: netip.AddrPortFrom(d.carrier.Addr(), Port)}
	err := d.carrier.Receive(func(burst []Datagram) {
		d.stats.received.Add(int64(len(burst)))
		var q *qpair // stays locked between packets, since a burst is usually for one queue pair
		for i := range burst {
			q = d.input(q, flow, &burst[i])
		}
		if q != nil {
			q.endBurst()
		}
	})
	if err != nil && !errors.Is(err, verbs.ErrClosed) {
		d.failed.Store(true)
		d.fail()
	}
}

// input delivers a packet to its queue pair, and returns that queue pair still locked. locked is the result for the
// previous packet, and is unlocked if this one goes elsewhere.
func (d *device) input(locked *qpair, flow *Flow, p *Datagram) *qpair {
	var h header
	payload, ok := h.parse(p.Bytes)
	if !ok {
		d.stats.strange.Add(1)
		return locked
	}
	q := locked
	if q == nil || q.num != h.qpn {
		if locked != nil {
			locked.endBurst()
		}
		d.mu.RLock()
		q = d.qps[h.qpn]
		d.mu.RUnlock()
		if q == nil {
			d.stats.strange.Add(1)
			return nil
		}
		q.lock()
	}
	switch {
	case p.From.Addr() != q.peer || q.state != verbs.QPRTR && q.state != verbs.QPRTS:
		d.stats.strange.Add(1)
	case !flow.intact(p):
		d.stats.damaged.Add(1)
	default:
		q.input(&h, payload, p.Congested)
	}
	return q
}

// fail ends all queue pairs, because the carrier has failed.
func (d *device) fail() {
	d.mu.RLock()
	defer d.mu.RUnlock()
	told := map[*handle]bool{}
	for _, q := range d.qps {
		if !told[q.pd.h] {
			q.pd.h.event(verbs.EventProvided{Type: verbs.EventDeviceFatal})
			told[q.pd.h] = true
		}
		q.lock()
		q.fail(0)
		q.unlock()
	}
}

// A handle is one caller's reference to an open device. It implements verbs.DeviceProvider.
type handle struct {
	*device
	copies bool // see Copying
	events chan verbs.EventProvided
}

func (h *handle) event(e verbs.EventProvided) {
	select {
	case h.events <- e:
	default: // nobody is reading events: drop this one
	}
}

func (h *handle) QueryDevice() (verbs.DeviceAttr, error) {
	return verbs.DeviceAttr{Firmware: "rfs", MaxMRSize: 1 << 40, MaxQP: 1 << 20, MaxQPWR: 1 << 14, MaxSGE: 32, MaxCQ: 1 << 20, MaxCQE: 1 << 20,
		MaxMR: 1 << 20, MaxPD: 1 << 20, MaxRdAtom: maxReads, MaxRdInit: maxReads, Ports: 1,
		MaxSRQ: 1 << 20, MaxSRQWR: 1 << 14}, nil
}

// maxMessage is the maximum message size, the same as in soft-RoCE. It also bounds the data that one READ can make
// this end send.
const maxMessage = 8 << 20

func (h *handle) QueryPort(port int) (verbs.PortAttr, error) {
	if port != 1 {
		return verbs.PortAttr{}, syscall.EINVAL
	}
	mtu := pathMTU(h.carrier.Addr(), h.carrier.MTU())
	return verbs.PortAttr{State: uint32(verbs.PortActive), MaxMTU: 5, ActiveMTU: uint32(mtu), GIDs: 1, MaxMsg: maxMessage,
		LinkLayer: ibverbs.LinkEthernet, Flags: ibverbs.PortGRHRequired}, nil
}

// pathMTU returns the largest payload that fits into an IP packet of mtu bytes with all headers.
func pathMTU(a netip.Addr, mtu int) verbs.MTU {
	mtu -= ipv4Size + udpSize + maxHeader + icrcSize
	if !a.Is4() {
		mtu -= ipv6Size - ipv4Size
	}
	best := verbs.MTU(1)
	for m := best; m <= 5 && m.Bytes() <= mtu; m++ {
		best = m
	}
	return best
}

func (h *handle) QueryGIDs() ([]verbs.GIDEntry, error) {
	return []verbs.GIDEntry{{GID: verbs.GIDOf(h.carrier.Addr()), Port: 1, Type: uint32(verbs.GIDRoCEv2), Ifindex: uint32(h.carrier.Interface())}}, nil
}

func (h *handle) CreateCQ(depth int) (verbs.CQProvider, error) {
	return soft.NewCQ(depth, func(q *soft.CQ) { h.event(verbs.EventProvided{Type: verbs.EventCQError, CQ: q}) }), nil
}

func (h *handle) NextEvent(ctx context.Context) (verbs.EventProvided, error) {
	select {
	case e := <-h.events:
		return e, nil
	case <-ctx.Done():
		return verbs.EventProvided{}, ctx.Err()
	}
}

func (h *handle) Close() error {
	h.p.mu.Lock()
	defer h.p.mu.Unlock()
	if h.opens--; h.opens > 0 {
		return nil
	}
	if h.p.devices[h.name] == h.device { // otherwise the device has failed and been replaced
		delete(h.p.devices, h.name)
	}
	err := h.carrier.Close()
	h.wg.Wait()
	return err
}

func (h *handle) AllocPD() (verbs.PDProvider, error) { return &domain{h: h}, nil }

// domain is a protection domain. It implements verbs.PDProvider.
type domain struct{ h *handle }

func (p *domain) Dealloc() error { return nil }

func (p *domain) RegMR(mem []byte, access verbs.Access) (verbs.MRProvider, error) {
	r, err := p.h.mem.Register(p, mem, access)
	if err != nil {
		return nil, err
	}
	if access&(verbs.RemoteRead|verbs.RemoteWrite) == verbs.RemoteWrite {
		return &sink{r, p.h.device}, nil
	}
	if l, ok := p.h.carrier.(Lender); ok && !p.h.copies {
		l.Lend(mem)
	}
	return r, nil
}

// A sink is a region that peers only write to. It may be unmapped while the device is running, so it is not lent to
// the carrier.
type sink struct {
	*soft.Region
	d *device
}

// Dereg deregisters the region, and waits for any packet that is being copied into it.
func (s *sink) Dereg() error {
	err := s.Region.Dereg()
	s.d.mu.RLock()
	defer s.d.mu.RUnlock()
	for _, q := range s.d.qps {
		q.mu.Lock()
		q.mu.Unlock() //nolint:gocritic,staticcheck // a queue pair is locked while it executes a packet
	}
	return err
}

func (p *domain) CreateQP(send, recv verbs.CQProvider, c *verbs.QPCap) (verbs.QPProvider, error) {
	return p.createQP(send, recv, nil, c)
}

func (p *domain) createQP(send, recv verbs.CQProvider, shared *srq.Queue, c *verbs.QPCap) (verbs.QPProvider, error) {
	if c.MaxInline > maxInline {
		return nil, fmt.Errorf("%w: %d bytes inline, the most are %d", syscall.EINVAL, c.MaxInline, maxInline)
	}
	c.MaxInline = maxInline
	q := newQPair(p, send.(*soft.CQ), recv.(*soft.CQ), *c)
	q.srq = shared
	d := p.h.device
	d.mu.Lock()
	defer d.mu.Unlock()
	// Numbers are assigned in sequence, so that they are reused as late as possible and a delayed packet finds no
	// queue pair. The numbers 0 and 1 are reserved.
	for q.num = d.nextQP & psnMask; q.num < 2 || d.qps[q.num] != nil; q.num = (q.num + 1) & psnMask {
	}
	d.nextQP = q.num + 1
	d.qps[q.num] = q
	return q, nil
}
