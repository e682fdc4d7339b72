package rdma

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/verbs"
	"rfs/verbs/discover"
)

// Config configures a Fabric. Only Memory is required.
type Config struct {
	// Memory is the arena whose buffers calls lend. It must outlive the Fabric.
	Memory interface{ Chunks(f func(mem []byte)) }
	// Devices are the names of the RDMA devices to use, whatever route the connection
	// between two nodes takes. Each is a rail. List them in the same order on all
	// nodes, because rail i reaches only rail i. Default: the device of the route to
	// the peer, and those of FindRails.
	Devices []string
	// Settings returns how the packets of a device are sent. Default: Settings{GIDIndex: -1}.
	Settings func(device string) Settings
	// Timers are the retry settings of queue pairs. Default: verbs.DefaultTimers.
	Timers verbs.Timers
	// Busy makes one goroutine for each device poll all the time, on the NUMA node of the device: it takes a whole
	// processor. Default: pollers sleep until there is an event, unless completions come in quick succession.
	Busy bool
	// Provider provides the verbs. Default: libibverbs.
	Provider verbs.Provider
	// Changed signals that the Provider has gained or lost a device that the kernel does not know about. It may be
	// nil.
	Changed <-chan struct{}
	Log     *slog.Logger // default: slog.Default()
}

// Settings say how the packets of a device are sent.
type Settings struct {
	TrafficClass uint8  // on RoCE: DSCP and ECN
	ServiceLevel uint8  // on InfiniBand
	PKey         uint16 // on InfiniBand; 0 selects the first P_Key with full membership
	GIDIndex     int    // index in the port's GID table; -1 selects it automatically
}

// Fabric implements tcp.Fabric with verbs.
type Fabric struct {
	cfg      Config
	epoch    atomic.Uint32
	lockable atomic.Int64 // how many more bytes of applications' buffers may be locked in memory
	stats    counters
	ctx      context.Context // ends with the Fabric
	cancel   context.CancelFunc
	wg       sync.WaitGroup // one goroutine for each device, and those that watch for new ones

	mu           sync.Mutex // guards the fields below, and the queue pairs of each device
	closed       bool
	added        chan struct{}            // closed when a device, an address or a route is added
	devices      map[string]*device       // devices that accept new queue pairs, by name
	messages     map[string]*arena.Arena  // see messagesOf
	warned       time.Time                // see warn
	ports        []discover.Port          // cached result of the last scan; nil forces a new scan
	portsChanged bool                     // ports has changed since links were last notified
	narrow       map[netip.Addr]narrowing // peers to which long packets get lost
}

// narrowing is a path that loses packets longer than mtu.
type narrowing struct {
	mtu   verbs.MTU
	until time.Time
}

// narrowFor is how long a reduced MTU is used for a peer before the full one is tried again. A crashed host can be
// mistaken for an MTU problem, so the time is shorter than a reboot.
const narrowFor = time.Minute

var _ tcp.Fabric = (*Fabric)(nil)

// Open returns a Fabric. It succeeds without a device too: links get queue pairs once there
// is one. The error wraps errors.ErrUnsupported if this binary was built without RDMA or
// the machine does not have libibverbs.
func Open(cfg Config) (*Fabric, error) {
	if cfg.Memory == nil {
		return nil, errors.New("rdma: no memory: give the arena whose buffers are lent")
	}
	cfg.Timers = cmp.Or(cfg.Timers, verbs.DefaultTimers)
	if err := cfg.Timers.Validate(); err != nil {
		return nil, fmt.Errorf("rdma: %w", err)
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	lockable := int64(math.MaxInt64) // other providers lock nothing
	if cfg.Provider == nil {
		p, err := verbs.Library()
		if err != nil {
			return nil, fmt.Errorf("rdma: %w", err)
		}
		cfg.Provider, lockable = p, spareMemlock(&cfg)
	}
	if cfg.Busy && runtime.GOMAXPROCS(0) == 1 {
		cfg.Log.Warn("rdma: busy polling takes a processor for itself, and there is only one: pollers wait for events instead")
		cfg.Busy = false
	}
	f := &Fabric{cfg: cfg, devices: map[string]*device{}, narrow: map[netip.Addr]narrowing{}, added: make(chan struct{})}
	f.messages = map[string]*arena.Arena{}
	f.lockable.Store(lockable)
	f.ctx, f.cancel = context.WithCancel(context.Background())
	f.wg.Go(f.watch)
	return f, nil
}

// changeDelay is how long watch collects further network changes before it acts on the first.
const changeDelay = 200 * time.Millisecond

// watch monitors RDMA ports and the routes through their interfaces. After a change it signals Added, so that links
// without a queue pair try again.
func (f *Fabric) watch() {
	events := make(chan discover.Event)
	f.wg.Go(func() {
		err := discover.Watch(f.ctx, func(e discover.Event) {
			select {
			case events <- e:
			case <-f.ctx.Done():
			}
		})
		if f.ctx.Err() == nil {
			f.cfg.Log.Info("rdma: cannot watch the network: links notice new devices, addresses and routes later", "err", err)
		}
	})
	routes := map[string]bool{}
	var quiet <-chan time.Time
	for {
		select {
		case e := <-events:
			if e.Change == discover.RouteChanged {
				routes[e.Netdev] = true
			}
		case <-f.cfg.Changed:
		case <-quiet:
			if f.rescan(routes) {
				f.signalAdded()
			}
			quiet = nil
			clear(routes)
			continue
		case <-f.ctx.Done():
			return
		}
		if quiet == nil {
			quiet = time.After(changeDelay)
		}
	}
}

// rescan reads the ports again. It reports whether they have changed, or any of them uses an interface in netdevs.
func (f *Fabric) rescan(netdevs map[string]bool) bool {
	ports, err := discover.Scan(f.cfg.Provider)
	if err != nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.setPorts(ports)
	news := f.portsChanged
	f.portsChanged = false
	return news || slices.ContainsFunc(ports, func(p discover.Port) bool {
		return slices.ContainsFunc(p.Netdevs, func(n string) bool { return netdevs[n] }) ||
			slices.ContainsFunc(p.GIDs, func(g discover.GID) bool { return netdevs[g.Netdev] })
	})
}

// setPorts replaces the ports, and notes whether they differ. f.mu is held.
func (f *Fabric) setPorts(ports []discover.Port) {
	if !reflect.DeepEqual(f.ports, ports) {
		f.portsChanged = true
		clear(f.narrow) // the network may have been mended
	}
	f.ports = ports
}

// Added implements tcp.Fabric.
func (f *Fabric) Added() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.added
}

// signalAdded closes the channel that Added returned.
func (f *Fabric) signalAdded() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.added)
	f.added = make(chan struct{})
}

// Rails implements tcp.Fabric.
func (f *Fabric) Rails() int { return max(1, len(f.cfg.Devices)) }

// Open implements tcp.Fabric.
func (f *Fabric) Open(local, remote net.Addr, stream int, client bool) (tcp.QPair, error) {
	return f.open(local, remote, stream, role{client: client})
}

// Accept is like Open for a server that has the client's offer. The queue pair shares its receives with others if the
// client and the device allow it.
func (f *Fabric) Accept(local, remote net.Addr, stream int, peer []byte) (tcp.QPair, error) {
	var o offer
	if err := o.parse(peer); err != nil {
		return nil, err
	}
	return f.open(local, remote, stream, role{first: o.waits && stream == 0, share: o.waits})
}

func (f *Fabric) open(local, remote net.Addr, stream int, r role) (tcp.QPair, error) {
	route, err := routeOf(local, remote)
	if err != nil {
		return nil, err
	}
	rail := stream / 2 % f.Rails()
	path, err := f.path(route, rail)
	if err != nil {
		return nil, err
	}
	path.MTU = f.narrowed(route.Peer, path.MTU)
	d, err := f.device(path.Device)
	if err != nil {
		return nil, err
	}
	q, err := newQPair(d, path, r)
	if err != nil {
		d.release(nil)
		f.warn(path.Device, route.Peer, err)
		return nil, err
	}
	q.peer = route.Peer
	return q, nil
}

// warn logs that a device has refused a queue pair, at most once a minute.
func (f *Fabric) warn(device string, peer netip.Addr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.warned) >= time.Minute {
		f.warned = time.Now()
		f.cfg.Log.Warn(`rdma: no room for another queue pair: new links use TCP, unless transport.mode is "rdma"`,
			"device", device, "peer", peer, "queue_pairs", f.stats.qpairs.Load(), "err", err)
	}
}

// narrowed returns mtu, or the smaller MTU that Narrow has recently set for the peer.
func (f *Fabric) narrowed(peer netip.Addr, mtu verbs.MTU) verbs.MTU {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n, ok := f.narrow[peer]; ok && time.Now().Before(n.until) {
		return min(n.mtu, mtu)
	}
	return mtu
}

// Narrow temporarily halves the MTU of new queue pairs to the same peer. It fails if q already uses the smallest MTU.
func (q *qpair) Narrow() error {
	if q.mtu <= 1 {
		return fmt.Errorf("rdma: not even packets of %v bytes reach %v", q.mtu, q.peer)
	}
	f := q.d.f
	f.mu.Lock()
	defer f.mu.Unlock()
	f.narrow[q.peer] = narrowing{q.mtu - 1, time.Now().Add(narrowFor)}
	f.cfg.Log.Warn("rdma: the network loses long packets, so shorter ones are used, which cost more: is the MTU the same on the whole path?",
		"peer", q.peer, "lost", q.mtu, "next", q.mtu-1)
	return nil
}

// routeOf returns the route of the connection between two addresses.
func routeOf(local, remote net.Addr) (discover.Route, error) {
	from, err1 := netip.ParseAddrPort(local.String())
	to, err2 := netip.ParseAddrPort(remote.String())
	if err := errors.Join(err1, err2); err != nil {
		return discover.Route{}, fmt.Errorf("rdma: from %v to %v: not addresses of a network: %w", local, remote, err)
	}
	r := discover.Route{Peer: to.Addr().Unmap().WithZone(""), Source: from.Addr().Unmap().WithZone("")}
	ifs, err := net.Interfaces()
	if err != nil {
		return r, fmt.Errorf("rdma: list the interfaces: %w", err)
	}
	for _, i := range ifs {
		addrs, err := i.Addrs()
		if err != nil {
			continue // the interface is gone
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Unmap().WithZone("") == r.Source {
				r.Netdev = i.Name
				return r, nil
			}
		}
	}
	return r, nil // a container may not see the interface: then the address alone selects the port
}

// path chooses the port and the GID of a rail. If no cached port is suitable, it scans the ports again.
func (f *Fabric) path(r discover.Route, rail int) (discover.Path, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ports != nil {
		if p, err := f.cfg.Path(r, rail, f.ports); err == nil {
			return p, nil
		}
	}
	ports, err := discover.Scan(f.cfg.Provider)
	if err != nil {
		return discover.Path{}, err
	}
	f.setPorts(ports)
	return f.cfg.Path(r, rail, ports)
}

// Path returns the port and the GID by which a rail reaches a peer. Only Devices and Settings matter for it.
func (c *Config) Path(r discover.Route, rail int, ports []discover.Port) (discover.Path, error) {
	var mine []discover.Port
	for _, p := range ports {
		if len(c.Devices) == 0 || p.Device == c.Devices[rail] {
			index := c.settings(p.Device).GIDIndex
			p.GIDs = slices.DeleteFunc(slices.Clone(p.GIDs), func(g discover.GID) bool { return index >= 0 && g.Index != index })
			mine = append(mine, p)
		}
	}
	if len(c.Devices) > 0 {
		if len(mine) == 0 {
			return discover.Path{}, fmt.Errorf("%w %q", verbs.ErrNoDevice, c.Devices[rail])
		}
		r = railRoute(r, mine, addressesNear(r.Peer))
	}
	return discover.Choose(r, mine)
}

func (c *Config) settings(device string) Settings {
	if c.Settings == nil {
		return Settings{GIDIndex: -1}
	}
	return c.Settings(device)
}

// railRoute returns r with its source address and interface replaced by those of the rail's port. It prefers the
// connection's own address, then one in the peer's subnet, then the first usable one.
func railRoute(r discover.Route, ports []discover.Port, near []netip.Addr) discover.Route {
	best := -1
	out := r
	out.Netdev = "" // an InfiniBand port needs no interface
	for _, p := range ports {
		if best < 0 && len(p.Netdevs) > 0 {
			out.Netdev = p.Netdevs[0]
		}
		for _, g := range p.GIDs {
			if g.Type != verbs.GIDRoCEv2 || g.Addr.IsLinkLocalUnicast() || g.Addr.Is4() != r.Peer.Is4() {
				continue
			}
			rank := 0
			switch {
			case g.Addr == r.Source:
				rank = 2
			case slices.Contains(near, g.Addr):
				rank = 1
			}
			if rank > best {
				best, out.Source, out.Netdev = rank, g.Addr, g.Netdev
			}
		}
	}
	return out
}

// addressesNear returns this machine's addresses that are in the same subnet as peer.
func addressesNear(peer netip.Addr) (near []netip.Addr) {
	addrs, _ := net.InterfaceAddrs() // on error, railRoute falls back to the first usable address
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Contains(peer) {
			near = append(near, p.Addr())
		}
	}
	return near
}

// Close ends the Fabric. Close the connections that use it first.
func (f *Fabric) Close() error {
	f.cancel()
	f.mu.Lock()
	f.closed = true
	for _, d := range f.devices {
		d.retire()
	}
	f.mu.Unlock()
	f.wg.Wait()
	var errs []error
	for _, a := range f.messages {
		errs = append(errs, a.Close())
	}
	return errors.Join(errs...)
}

// Stats counts the work of a Fabric since it was made.
type Stats struct {
	QPairs   int64 // currently open
	Regions  int64 // currently registered
	Messages int64 // sent
	Placed   int64 // bytes written to peers
	Read     int64 // bytes read from peers
	Calls    int64 // libibverbs calls on the data path
	// Wakes is always 0.
	//
	// Deprecated: the pollers' sleeps are not counted.
	Wakes     int64
	NoCredit  int64 // times that a message had to wait for credits
	Stale     int64 // completions for requests of an earlier queue pair
	QPErrors  int64 // queue pairs that ended with an error, not by being closed
	DeviceErr int64 // failures of devices

	// Tests check that these stay small with many idle peers.
	cqs, srqs    int64 // completion queues and shared receive queues that are open
	messageBytes int64 // registered memory that is in use for messages
}

type counters struct {
	qpairs, regions, messages, placed, read, calls, noCredit, stale, qpErrors, deviceErr, cqs, srqs atomic.Int64
}

// Stats returns the counts so far.
func (f *Fabric) Stats() Stats {
	var used int64
	f.mu.Lock()
	for _, a := range f.messages {
		used += a.Stats().Used
	}
	f.mu.Unlock()
	c := &f.stats
	return Stats{QPairs: c.qpairs.Load(), Regions: c.regions.Load(), Messages: c.messages.Load(), Placed: c.placed.Load(), Read: c.read.Load(),
		Calls: c.calls.Load(), NoCredit: c.noCredit.Load(), Stale: c.stale.Load(),
		cqs: c.cqs.Load(), srqs: c.srqs.Load(), messageBytes: used,
		QPErrors: c.qpErrors.Load(), DeviceErr: c.deviceErr.Load()}
}

// device returns the named device, opening it if necessary, and takes a reference to it.
func (f *Fabric) device(name string) (*device, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, fmt.Errorf("rdma: %w", verbs.ErrClosed)
	}
	d := f.devices[name]
	if d == nil {
		messages, err := f.messagesOf(name)
		if err != nil {
			return nil, err
		}
		c, err := verbs.Open(f.cfg.Provider, name)
		if err != nil {
			f.ports = nil
			return nil, err
		}
		pd, err := c.AllocPD()
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		d = &device{f: f, c: c, pd: pd, messages: messages, qps: map[*qpair]struct{}{}}
		d.regions.Store(&[]region{})
		d.ctx, d.cancel = context.WithCancel(context.Background())
		f.devices[name] = d
		f.wg.Go(d.serve)
		if f.cfg.Busy {
			d.poller = newBusyPoller(d)
			f.wg.Go(d.poller.run)
		}
	}
	d.users++
	return d, nil
}
