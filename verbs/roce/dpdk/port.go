package dpdk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/cgo/dpdk"
	"rfs/internal/base/pause"
	"rfs/verbs"
	"rfs/verbs/roce"
)

const (
	burstSize = 64
	maxWindow = 1 << 20

	spin      = 20 * time.Microsecond // how long one Receive busy-polls for a packet
	shortNap  = 10 * time.Microsecond // in the first millisecond after a packet
	nap       = 50 * time.Microsecond
	longNap   = 500 * time.Microsecond // after a second without a packet
	linkCheck = 100 * time.Millisecond
	// A link that stays down for linkPatience counts as dead. A shorter flap only loses packets.
	linkPatience = time.Second
	restartAfter = 5 * time.Second
)

// port is an open port with the thread that polls it.
type port struct {
	host
	all     *Carriers
	name    string
	cfg     Port
	log     *slog.Logger
	dev     dpdk.Port
	pieces  bool // the device can send chained mbufs, and read memory outside DPDK's own
	mtu     int
	window  int
	rx, tx  *dpdk.Pool
	stop    atomic.Bool
	wg      sync.WaitGroup // waits for the poller
	stats   counters
	started bool // the device is running; used only by the poller
	last    last // used only by the poller

	sending    sync.Mutex // guards the fields below, and the device's transmit queue
	neighbours neighbours
	mbufs      []*dpdk.Mbuf
	headers    headers
	lent       memory
	running    bool

	mu       sync.Mutex // guards the fields below; held while packets are handled
	user     *carrier
	receives sync.Cond // signalled when user has called Receive, or ended
	up       bool
	changed  chan struct{} // closed when up changes
}

// counters count unsent packets, and the bytes of payload that were lent or copied.
type counters struct{ unsent, lent, copied atomic.Int64 }

func (all *Carriers) openPort(cfg *Config, c Port) (_ *port, err error) {
	p := &port{all: all, name: c.Name(), cfg: c, log: cfg.Log, neighbours: neighbours{}, mbufs: dpdk.NewBurst(3 * burstSize), changed: make(chan struct{})}
	p.receives.L = &p.mu
	p.host = host{addr: c.Addr.Addr(), vlan: uint16(c.VLAN)}
	defer func() {
		if err != nil {
			err = fmt.Errorf("dpdk: %s: %w", p.name, err)
		}
	}()
	if err := sysfs("/sys").keepsRoCE(&c); err != nil {
		p.log.Warn("dpdk: the port will get no packets of RoCE", "device", p.name, "why", err)
	}
	if err := dpdk.Probe(c.Device); err != nil {
		return nil, fmt.Errorf("cannot attach the device: %w: is it bound to vfio-pci (dpdk-devbind.py --status), and may this process use it?", err)
	}
	if p.dev, err = dpdk.PortByName(p.name); err != nil {
		return nil, fmt.Errorf("is no network port: %w", err)
	}
	if err := p.setUp(cfg); err != nil {
		return nil, errors.Join(err, p.dev.Remove())
	}
	p.wg.Go(p.poll)
	return p, nil
}

// setUp gives the port its memory and its queues.
func (p *port) setUp(cfg *Config) error {
	info, err := p.dev.Info()
	if err != nil {
		return err
	}
	if p.mac, err = p.dev.MAC(); err != nil {
		return err
	}
	p.mtu = min(cfg.MTU, info.MaxMTU)
	mtu := p.mtu
	if info.Driver == "net_memif" { // it reports 1500, but carries whatever fits its buffers
		mtu = 1500
	} else if info.MaxPacket > 0 {
		p.mtu = min(p.mtu, info.MaxPacket-ethernetSize-4) // 4 bytes for the frame check sequence
		mtu = p.mtu
	}
	mbufSize := max(p.mtu+64, 2048)                                 // some drivers require at least 2048
	each := int(cfg.Memory) / len(cfg.Ports) / (mbufSize + 512) / 3 // a third to send, two to receive
	if each < 8*burstSize {
		return fmt.Errorf("%d bytes are too few for %d ports: raise dpdk.memory", cfg.Memory, len(cfg.Ports))
	}
	if p.rx, err = dpdk.NewPool("rx"+p.name, 2*each, 256, mbufSize, info.Socket); err != nil {
		return fmt.Errorf("memory for packets: %w", err)
	}
	if p.tx, err = dpdk.NewPool("tx"+p.name, each, 256, mbufSize, info.Socket); err != nil {
		return fmt.Errorf("memory for packets: %w", err)
	}
	queue := 64
	for queue < 4096 && 2*queue <= each {
		queue *= 2
	}
	p.window = min(queue*4096, maxWindow)
	// The memif driver copies packets anyway, and is faster with contiguous ones.
	p.pieces = info.Pieces && dpdk.VirtualAddresses() && info.Driver != "net_memif"
	if err := p.dev.Configure(mtu, p.pieces); err != nil {
		return fmt.Errorf("MTU %d: %w", mtu, err)
	}
	// Some drivers, such as ena, pass the MTU to the card only in SetMTU. Every card accepts 1500 without it.
	if mtu > 1500 {
		if err := p.dev.SetMTU(mtu); err != nil && !errors.Is(err, unix.ENOTSUP) {
			return fmt.Errorf("the card refuses the MTU %d: %w: lower dpdk.mtu", mtu, err)
		}
	}
	return p.dev.SetupQueues(queue, queue/2, p.rx)
}

func (p *port) close() error {
	p.stop.Store(true)
	p.wg.Wait()
	for _, m := range p.lent.all {
		_ = p.dev.Unregister(m) // another port may have unregistered it already
	}
	err := p.dev.Remove()
	if err != nil {
		return fmt.Errorf("dpdk: %s: %w", p.name, err) // the device may still use the memory
	}
	p.rx.Close()
	p.tx.Close()
	return nil
}

// poll is the main loop of the port's thread.
func (p *port) poll() {
	runtime.LockOSThread() // never unlocked: the thread may be pinned, so it must exit with the goroutine
	if p.cfg.Core >= 0 {
		var cpu unix.CPUSet
		cpu.Set(p.cfg.Core)
		if err := unix.SchedSetaffinity(0, &cpu); err != nil {
			p.log.Warn("dpdk: cannot use the processor of dpdk.cores", "device", p.name, "core", p.cfg.Core, "err", err)
		}
	}
	// A thread inherits its creator's timer slack, which could lengthen each nap by a millisecond.
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	if dpdk.RegisterThread() == nil { // on failure the thread only lacks its mbuf caches, and is slower
		defer dpdk.UnregisterThread()
	}
	var (
		in     = dpdk.NewBurst(burstSize)
		burst  = make([]roce.Datagram, 0, burstSize)
		last   = time.Now() // when the last packet arrived
		check  time.Time
		broken = last // when the link went down; zero while it is up
		try    time.Time
	)
	for !p.stop.Load() {
		n := 0
		if p.started {
			n = p.dev.Receive(in, spin)
		}
		now := time.Now()
		if n > 0 {
			last = now
			p.handle(in[:n], burst, now)
			dpdk.Free(in[:n])
		} else if p.cfg.Core < 0 || !p.started {
			p.sleep(now.Sub(last))
		}
		if now.Sub(check) < linkCheck {
			continue
		}
		check = now
		switch up := p.started && p.linkUp(); {
		case up:
			broken = time.Time{}
			p.setLink(true)
		case broken.IsZero():
			broken = now
		case now.Sub(broken) >= linkPatience:
			p.setLink(false)
		}
		if !p.started && now.Sub(try) >= linkPatience || !broken.IsZero() && now.Sub(broken) >= restartAfter && now.Sub(try) >= restartAfter {
			try = now
			p.restart()
		}
	}
	p.halt()
}

// sleep yields the processor while no packets arrive. It sleeps only briefly right after traffic, because a pause
// during a transfer soon stalls the peer.
func (p *port) sleep(idle time.Duration) {
	d := nap
	if idle < time.Millisecond {
		d = shortNap
	} else if idle > time.Second {
		d = longNap
	}
	t := unix.NsecToTimespec(int64(d))
	_ = unix.Nanosleep(&t, nil) // a signal may end it
}

func (p *port) linkUp() bool {
	up, _, err := p.dev.Link()
	return err == nil && up
}

// restart stops the device if it is running, and starts it. Some drivers connect to their peer only on start.
func (p *port) restart() {
	p.halt()
	if err := p.dev.Start(); err != nil {
		p.log.Debug("dpdk: the port does not start", "device", p.name, "err", err)
		return
	}
	p.started = true
	p.sending.Lock()
	defer p.sending.Unlock()
	p.running = true
}

func (p *port) halt() {
	p.sending.Lock()
	p.running = false
	p.sending.Unlock()
	if p.started {
		if err := p.dev.Stop(); err != nil {
			p.log.Debug("dpdk: the port does not stop", "device", p.name, "err", err)
		}
	}
	p.started = false
}

// setLink records whether the link is up. If the link has gone down, it ends the port's carrier.
func (p *port) setLink(up bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.up == up {
		return
	}
	p.up = up
	close(p.changed)
	p.changed = make(chan struct{})
	pause.Signal(p.all.changed)
	if up {
		p.log.Info("dpdk: link is up", "device", p.name, "address", p.addr, "mac", fmt.Sprintf("%x", p.mac))
		return
	}
	p.log.Warn("dpdk: link is down", "device", p.name, "address", p.addr)
	if p.user != nil {
		p.user.end(fmt.Errorf("dpdk: %s: the link is down", p.name))
		p.user = nil // allow a new carrier at once: the link may be back before the old queue pairs have ended
	}
}

// waitUp waits until the link is up.
func (p *port) waitUp(ctx context.Context) error {
	for {
		p.mu.Lock()
		up, changed := p.up, p.changed
		p.mu.Unlock()
		if up {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("dpdk: %s: the link is down: %w", p.name, ctx.Err())
		}
	}
}

// handle passes RoCE packets to the carrier, and answers other packets itself.
func (p *port) handle(in []*dpdk.Mbuf, burst []roce.Datagram, now time.Time) {
	var x packet
	for _, m := range in {
		b := m.Data()
		if d, ok := p.last.datagram(b); ok && m.Next() == nil {
			burst = append(burst, d)
			continue
		}
		if m.Next() != nil || !x.parse(&p.host, b) {
			continue
		}
		if d, ok := x.datagram(&p.host); ok {
			burst = append(burst, d)
			p.last.note(b, &d)
		} else {
			p.reply(&x, now)
		}
	}
	if len(burst) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Wait for a user that has just opened the port, so that it gets its first packets.
	for p.user != nil && p.user.receive == nil && p.user.err == nil {
		p.receives.Wait()
	}
	if p.user != nil && p.user.receive != nil {
		p.user.receive(burst)
	}
}

// reply answers a non-RoCE packet.
func (p *port) reply(x *packet, now time.Time) {
	p.sending.Lock()
	defer p.sending.Unlock()
	m := p.mbufs[:1]
	if !p.running || !p.tx.Get(m) {
		return
	}
	n := 0
	if len(x.body)+maxHeaders <= len(m[0].Room()) {
		n = len(p.answer(m[0].Room()[:0], x, p.neighbours, now))
	}
	m[0].SetLen(n)
	if n == 0 || p.dev.Send(m, 0) == 0 {
		dpdk.Free(m)
	}
}

// A carrier is one user's handle of a port. It implements roce.Carrier.
type carrier struct {
	*port
	receive func([]roce.Datagram)
	ended   chan struct{}
	err     error // why the carrier ended; set before ended is closed
}

func (p *port) carrier() (*carrier, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.up:
		return nil, fmt.Errorf("dpdk: %s: the link is down", p.name)
	case p.user != nil:
		return nil, fmt.Errorf("dpdk: %s: is open already", p.name)
	}
	p.user = &carrier{port: p, ended: make(chan struct{})}
	return p.user, nil
}

// end makes Receive return. p.mu is held.
func (c *carrier) end(err error) {
	if c.err == nil {
		c.err = err
		close(c.ended)
		c.receives.Signal()
	}
}

func (c *carrier) Addr() netip.Addr { return c.addr }
func (c *carrier) Interface() int   { return 0 }
func (c *carrier) Loops() bool      { return false }
func (c *carrier) MTU() int         { return c.mtu }
func (c *carrier) Window() int      { return c.window }

func (c *carrier) Count() roce.Counts {
	return roce.Counts{Unsent: c.stats.unsent.Load(), Missed: c.dev.Missed(), Lent: c.stats.lent.Load(), Copied: c.stats.copied.Load()}
}

// Receive implements roce.Carrier. The thread of the port calls f.
func (c *carrier) Receive(f func([]roce.Datagram)) error {
	c.mu.Lock()
	c.receive = f
	c.receives.Signal()
	c.mu.Unlock()
	<-c.ended
	c.mu.Lock()
	defer c.mu.Unlock()
	c.receive = nil
	return c.err
}

func (c *carrier) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.end(verbs.ErrClosed)
	if c.port.user == c {
		c.port.user = nil
	}
	return nil
}
