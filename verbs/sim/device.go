package sim

import (
	"context"
	"syscall"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
	"rfs/verbs/soft"
)

// device is an RDMA device with one port.
type device struct {
	f      *Fabric
	cfg    Config
	up     bool
	mem    *soft.Memory
	qps    map[uint32]*qpair
	events chan verbs.EventProvided

	takenTo uint32 // all queue pair numbers below this one are in use
}

func (d *device) event(e verbs.EventProvided) {
	select {
	case d.events <- e:
	default: // nobody is reading events: drop this one
	}
}

// dropEvents removes the unread events of a queue pair, as the kernel does when one is destroyed. The network's lock is
// held, so no event is added meanwhile.
func (d *device) dropEvents(qpn uint32) {
	var unread []verbs.EventProvided
	for range len(d.events) {
		select {
		case e := <-d.events:
			unread = append(unread, e)
		default: // a reader has taken it
		}
	}
	for _, e := range unread {
		if e.QPN != qpn {
			d.event(e)
		}
	}
}

func (d *device) QueryDevice() (verbs.DeviceAttr, error) {
	a := verbs.DeviceAttr{Firmware: "sim", MaxMRSize: 1 << 40, MaxQP: d.cfg.MaxQP, MaxQPWR: 16384, MaxSGE: d.cfg.MaxSGE, MaxCQ: 1 << 16,
		MaxCQE: d.cfg.MaxCQE, MaxMR: 1 << 16, MaxPD: 1 << 16, MaxRdAtom: 128, MaxRdInit: 128, Ports: 1}
	if !d.cfg.NoSRQ {
		a.MaxSRQ, a.MaxSRQWR = 1<<16, 16384
	}
	return a, nil
}

func (d *device) QueryPort(port int) (verbs.PortAttr, error) {
	if port != 1 {
		return verbs.PortAttr{}, syscall.EINVAL
	}
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	a := verbs.PortAttr{State: uint32(verbs.PortActive), MaxMTU: 5, ActiveMTU: uint32(d.cfg.MTU), GIDs: 16, MaxMsg: d.cfg.MaxMsg,
		LinkLayer: ibverbs.LinkEthernet, Flags: ibverbs.PortGRHRequired}
	if !d.up {
		a.State = uint32(verbs.PortDown)
	}
	return a, nil
}

func (d *device) QueryGIDs() ([]verbs.GIDEntry, error) {
	var out []verbs.GIDEntry
	for i, a := range d.cfg.Addrs {
		out = append(out, verbs.GIDEntry{GID: verbs.GIDOf(a), Index: uint32(i), Port: 1, Type: uint32(verbs.GIDRoCEv2)})
	}
	return out, nil
}

func (d *device) NextEvent(ctx context.Context) (verbs.EventProvided, error) {
	select {
	case e := <-d.events:
		return e, nil
	case <-ctx.Done():
		return verbs.EventProvided{}, ctx.Err()
	}
}

func (d *device) Close() error { return nil }

func (d *device) AllocPD() (verbs.PDProvider, error) { return &domain{d: d}, nil }

// domain is a protection domain.
type domain struct {
	d   *device
	qps int
}

func (p *domain) Dealloc() error {
	p.d.f.mu.Lock()
	defer p.d.f.mu.Unlock()
	if p.qps != 0 || p.d.mem.Holds(p) {
		return syscall.EBUSY
	}
	return nil
}

func (p *domain) RegMR(mem []byte, access verbs.Access) (verbs.MRProvider, error) {
	r, err := p.d.mem.Register(p, mem, access)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// scatter resolves a scatter list to memory. It reports false if an element is not registered with the wanted access.
func (p *domain) scatter(sge []verbs.SGE, want verbs.Access) ([][]byte, bool) {
	var out [][]byte
	for _, s := range sge {
		b, ok := p.d.mem.Reach(p, s.LKey, s.Addr, int(s.Length), want)
		if !ok {
			return nil, false
		}
		out = append(out, b)
	}
	return out, true
}

// inline returns a copy of a request's inline data, whose memory need not be registered.
func inline(sge []verbs.SGE) []byte {
	var out []byte
	for _, s := range sge {
		out = append(out, soft.Unregistered(s)...)
	}
	return out
}
