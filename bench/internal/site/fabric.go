package site

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/rdma"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs/sim"
)

// The hosts exist only in simnet and verbs/sim. Each has a device of the same name.
const (
	serverHost = "127.2.0.1"
	crowdHost  = "127.2.0.2" // of all idle clients
	activeHost = "127.2.0.3"
)

const (
	mountLinks = 4       // of a mount with one rail
	memlock    = 8 * gib // of each device, which protects this machine's memory
)

// These sizes are those of an mlx5 adapter.
const (
	maxCQE      = 1<<22 - 1
	cqeBytes    = 64
	sendWRBytes = 512
)

// pinned returns the registered bytes, and those that a driver would pin for send queues and completion queues.
func pinned(u sim.Usage) float64 {
	return float64(u.Registered) + float64(u.SendWRs*sendWRBytes+u.CQEs*cqeBytes)
}

// A fabricBed is the transport of a server, with its clients. Their TCP connections are simulated as well, since they
// would take eight descriptors for each client.
type fabricBed struct {
	work    *harness.Workdir
	devices *sim.Fabric
	sockets *simnet.Network
	server  *tcp.Transport
	held    atomic.Int64 // bytes that the requests in the server may fetch
}

// measureFabric connects one active client and then the idle ones, and compares the server before and after.
func (r *run) measureFabric(ctx context.Context) (err error) {
	f := &fabricBed{sockets: simnet.Steady()}
	if f.work, err = harness.NewWorkdir(r.Dir); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.work.Close()) }()
	if err := f.serve(); err != nil {
		return err
	}
	active, memory, err := f.connect(ctx, activeHost, 1)
	if err != nil {
		return err
	}
	callAlone, err := callTime(ctx, active[0], r.Time/5)
	if err != nil {
		return err
	}
	before := f.devices.Usage(serverHost)
	if _, _, err := f.connect(ctx, crowdHost, r.Column.Clients); err != nil {
		return err
	}
	pause.For(ctx, r.Time)
	after, n := f.devices.Usage(serverHost), float64(r.Column.Clients)
	r.Add("queue pairs for an idle client", float64(after.QPs-before.QPs)/n)
	r.Add("pinned memory for an idle client, KiB", (pinned(after)-pinned(before))/kib/n)
	r.Add("completion queues", float64(after.CQs))
	r.Add("links that fell back to TCP", float64(f.server.Stats().LinksTCP))
	call, err := callTime(ctx, active[0], r.Time/5)
	if err != nil {
		return err
	}
	r.Add("a call with busy polling, without idle clients, us", micros(callAlone))
	r.Add("a call with busy polling, among them, us", micros(call))
	window, err := f.window(ctx, active[0], memory, r.Time/5)
	r.Add("window of the one active client, MiB", float64(window)/mib)
	return err
}

// host returns the settings for the transports of a host, which are the defaults of rfs, and the host's arena.
func (f *fabricBed) host(name string) (tcp.Config, *arena.Arena, error) {
	defaults, log := config.DefaultClient().Transport, slog.New(slog.DiscardHandler)
	memory, err := arena.New(arena.Config{Bytes: defaults.Arena.Bytes})
	if err != nil {
		return tcp.Config{}, nil, err
	}
	f.work.OnClose(memory.Close)
	fabric, err := rdma.Open(rdma.Config{
		Memory: memory, Provider: f.devices, Devices: []string{name}, Busy: name == serverHost, Log: log,
	})
	if err != nil {
		return tcp.Config{}, nil, err
	}
	f.work.OnClose(fabric.Close)
	return tcp.Config{
		Key: payload(32), Cluster: rfs.UUID{1}, Name: name, HostID: name, Fabric: fabric, Streams: mountLinks, Log: log,
		Bytes: defaults.Window.Bytes, TotalBytes: defaults.Arena.Bytes / 2,
	}, memory, nil
}

func (f *fabricBed) serve() error {
	var devices []sim.Config
	for _, name := range []string{serverHost, crowdHost, activeHost} {
		addrs := []netip.Addr{netip.MustParseAddr(name)}
		devices = append(devices, sim.Config{Name: name, Addrs: addrs, Memlock: memlock, MaxCQE: maxCQE})
	}
	f.devices = sim.New(devices...)
	cfg, _, err := f.host(serverHost)
	if err != nil {
		return err
	}
	if f.server, err = tcp.New(cfg); err != nil {
		return err
	}
	l := ipListener{f.sockets.Boot(serverHost).Listen()}
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { _ = f.server.Serve(ctx, l, f) }) // the listener cannot fail
	f.work.OnClose(func() error {
		stop()
		serving.Wait()
		return nil
	})
	return nil
}

// ServeRPC answers an empty request at once, and holds one with a buffer until it is cancelled.
func (f *fabricBed) ServeRPC(ctx context.Context, r transport.Request) {
	if r.CapLen() > 0 {
		f.held.Add(int64(r.CapLen()))
		<-ctx.Done()
	}
	_ = r.Reply(wire.StatusOK, nil, nil, 0) // the caller sees any failure
}

// connect starts n clients on a host. Each makes one call.
func (f *fabricBed) connect(ctx context.Context, name string, n int) ([]transport.Conn, *arena.Arena, error) {
	cfg, memory, err := f.host(name)
	if err != nil {
		return nil, nil, err
	}
	sockets := f.sockets.Boot(name)
	cfg.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return withPorts(sockets.Dial(ctx, network, address))
	}
	conns := make([]transport.Conn, n)
	f.work.OnClose(func() error {
		return parallel.Each(conns, 64, func(c transport.Conn) error {
			if c == nil {
				return nil
			}
			return c.Close()
		})
	})
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for i := range conns {
		group.Go(func() error {
			t, err := tcp.New(cfg)
			if err != nil {
				return err
			}
			c, err := t.Dial(ctx, transport.Addr{Network: "tcp", Address: serverHost + ":1"})
			if err != nil {
				return fmt.Errorf("client %d: %w", i+1, err)
			}
			conns[i] = c
			_, err = callTime(ctx, c, 0)
			return err
		})
	}
	return conns, memory, group.Wait()
}

// callTime makes empty calls for d, at least one, and returns their median time.
func callTime(ctx context.Context, c transport.Conn, d time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, d+patience)
	defer cancel()
	var times []time.Duration
	for end := time.Now().Add(d); len(times) == 0 || time.Now().Before(end); {
		began := time.Now()
		if _, err := c.Call(ctx, wire.OpTest, nil, nil, nil); err != nil {
			return 0, err
		}
		times = append(times, time.Since(began))
	}
	return harness.MedianOf(times), nil
}

// window begins more reads of 1 MiB than a window has room for, and returns how many bytes of them reach the server
// within d.
func (f *fabricBed) window(ctx context.Context, c transport.Conn, memory *arena.Arena, d time.Duration) (int64, error) {
	buf, err := memory.Get(ctx, mib) // the server writes nothing to it
	if err != nil {
		return 0, err
	}
	defer buf.Release()
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for range 128 {
		calls.Go(func() { _, _ = c.Call(ctx, wire.OpTest, nil, nil, buf) }) // each ends by being cancelled
	}
	pause.For(ctx, d)
	return f.held.Load(), context.Cause(ctx)
}

// An ipConn is a simulated connection whose addresses have ports, as package rdma wants.
type ipConn struct{ net.Conn }

func withPorts(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return ipConn{c}, nil
}

func (c ipConn) LocalAddr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(c.Conn.LocalAddr().String())}
}
func (c ipConn) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(c.Conn.RemoteAddr().String())}
}

type ipListener struct{ net.Listener }

func (l ipListener) Accept() (net.Conn, error) { return withPorts(l.Listener.Accept()) }
