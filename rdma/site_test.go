package rdma

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs/sim"
)

// site is a server on sim0, and the clients' Fabric on sim1.
type site struct {
	*world
	pipes     *pipes
	net       *sim.Fabric
	near, far *Fabric
	served    *tcp.Transport
	addr      transport.Addr
	log       syncBuffer // of far
}

func newSite(t testing.TB, server sim.Config) *site {
	s := new(site)
	server.Addrs = []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	s.world, s.net = simWorld(t, server, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}})
	s.far = s.fabric(t, func(c *Config) { c.Devices, c.Log = []string{"sim0"}, slog.New(slog.NewTextHandler(&s.log, nil)) })
	s.near = s.fabric(t, func(c *Config) { c.Devices = []string{"sim1"} })
	s.pipes = &pipes{accepted: make(chan net.Conn)}
	s.pipes.ctx, s.pipes.close = context.WithCancel(context.Background())
	s.addr = transport.Addr{Network: "tcp", Address: somewhere.String()}
	s.served = s.transport(t, s.far)
	serve(t, s.served, s.pipes, s.echo)
	return s
}

func (s *site) transport(t testing.TB, f tcp.Fabric, change ...func(*tcp.Config)) *tcp.Transport {
	c := s.config(nil)
	c.Dial = s.pipes.dial
	c.Fabric, c.FabricOnly, c.Streams, c.Keepalive, c.Log = f, false, 4, time.Hour, slog.New(slog.DiscardHandler)
	for _, f := range change {
		f(&c)
	}
	return mustNew(t, c)
}

// pipes is a listener whose streams take neither descriptors nor time.
type pipes struct {
	accepted chan net.Conn
	ctx      context.Context
	close    func()
}

type pipe struct{ net.Conn }

func (pipe) LocalAddr() net.Addr  { return somewhere }
func (pipe) RemoteAddr() net.Addr { return somewhere }
func (p *pipes) Addr() net.Addr   { return somewhere }
func (p *pipes) Close() error     { p.close(); return nil }

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.accepted:
		return c, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	p.accepted <- pipe{far}
	return pipe{near}, nil
}

// A lingering stream does not tell its peer that this end has gone.
type lingering struct {
	net.Conn
	mute atomic.Bool
}

func (c *lingering) Close() error { return c.SetDeadline(time.Unix(1, 0)) }

func (c *lingering) Write(b []byte) (int, error) {
	if c.mute.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// mount connects n clients. Each makes one call and ends unnoticed, so that only the server's memory for it is left.
func (s *site) mount(t testing.TB, n int) {
	var stream *lingering
	tr := s.transport(t, s.near, func(c *tcp.Config) {
		c.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			nc, err := s.pipes.dial(ctx, "", "")
			t.Cleanup(func() { _ = nc.Close() })
			stream = &lingering{Conn: nc}
			return stream, err
		}
	})
	for range n {
		c, err := tr.Dial(t.Context(), s.addr)
		if err == nil {
			_, err = c.Call(t.Context(), wire.OpTest, []byte("x"), nil, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		stream.mute.Store(true)
		_ = c.Close()
	}
}

// pinned returns the server's bytes for messages, and those that mlx5 would pin for its queues.
func (s *site) pinned() int {
	u := s.net.Usage("sim0")
	return int(s.far.Stats().messageBytes) + 512*u.SendWRs + 64*u.CQEs
}

func TestIdleMountsAreCheap(t *testing.T) {
	s := newSite(t, sim.Config{})
	s.mount(t, maxPollers)
	before, queues := s.pinned(), s.far.Stats().cqs
	const mounts = 40
	s.mount(t, mounts)
	st := s.far.Stats()
	if each := (s.pinned() - before) / mounts; each > 24<<10 || st.QPairs != maxPollers+mounts || st.cqs != queues {
		t.Errorf("a mount pins %d bytes: %+v", each, st)
	}
}

// BenchmarkIdleMounts reports a server's memory for a mount. Run it with -benchtime 1x.
func BenchmarkIdleMounts(b *testing.B) {
	for _, mounts := range []int{1000, 20_000} {
		b.Run(fmt.Sprint(mounts), func(b *testing.B) {
			s := newSite(b, sim.Config{})
			var before, after runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&before)
			s.mount(b, mounts)
			if st := s.served.Stats(); st.LinksRDMA != int64(mounts) {
				b.Fatalf("%+v", st)
			}
			runtime.GC()
			runtime.ReadMemStats(&after)
			for unit, bytes := range map[string]int{
				"pinned": s.pinned(),
				"heap":   int(after.HeapAlloc - before.HeapAlloc),
				"stacks": int(after.StackInuse - before.StackInuse),
			} {
				b.ReportMetric(float64(bytes/mounts)/1024, unit+"-KiB/mount")
			}
			b.ReportMetric(float64(s.far.Stats().cqs), "CQs")
		})
	}
}

// idlePeers gives a busy poller n queue pairs, on a device with completion queues as deep as mlx5's.
func idlePeers(t testing.TB, n int) *device {
	w, _ := simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, MaxCQE: 1<<22 - 1})
	f := w.fabric(t)
	f.cfg.Busy = true // also with one processor
	var q *qpair
	for range n {
		q = openQPair(t, f, role{first: true, share: true})
	}
	return q.d
}

func TestBusyPollerHasOneQueue(t *testing.T) {
	if s := idlePeers(t, 10).f.Stats(); s.cqs != 1 {
		t.Errorf("%+v", s)
	}
}

// BenchmarkBusyPolling measures a round over all queues that finds nothing.
func BenchmarkBusyPolling(b *testing.B) {
	for _, peers := range []int{10, 10_000} {
		b.Run(fmt.Sprint(peers), func(b *testing.B) {
			d := idlePeers(b, peers)
			d.groups.all[0].do(func() {
				for b.Loop() {
					d.poller.poll(d.groups.all)
				}
			})
			b.ReportMetric(float64(len(d.groups.all)), "CQs")
		})
	}
}

// A client that finds no room gets TCP in its first set-up, and RDMA when there is room again.
func TestPastACap(t *testing.T) {
	for says, device := range map[string]sim.Config{"for messages": {NoSRQ: true}, "create a queue pair": {MaxQP: 8}} {
		t.Run(says, func(t *testing.T) {
			s := newSite(t, device)
			if device.NoSRQ {
				s.far.messages["sim0"], _ = arena.New(arena.Config{Bytes: 8 << 20})
			}
			tr := s.transport(t, s.near)
			var first []*tcp.Conn
			for range 8 {
				first = append(first, dial(t, tr, s.addr))
			}
			c := dial(t, tr, s.addr)
			if c.Carrier() != "tcp" || s.far.Stats().QPairs != 8 {
				t.Fatalf("carried by %q: %+v", c.Carrier(), s.far.Stats())
			}
			s.checkEcho(t, c, 50_000, 1)
			if log := s.log.String(); strings.Count(log, "WARN") != 1 || !strings.Contains(log, says) {
				t.Errorf("the server's log: %s", log)
			}
			for _, c := range first {
				s.checkEcho(t, c, 50_000, 1)
				_ = c.Close()
			}
			until(t, "RDMA takes over", func() bool { s.near.signalAdded(); return c.Carrier() == "rdma" })
		})
	}
}

// spread keeps c busy until its server has that many links.
func (w *world) spread(t testing.TB, c transport.Conn, server *tcp.Transport, links int64) {
	src := get(t, w, 512<<10)
	until(t, "all links are up", func() bool {
		if _, err := c.Call(t.Context(), wire.OpTest, nil, src, nil); err != nil {
			t.Fatal(err)
		}
		return server.Stats().LinksRDMA == links
	})
}

// A client has its other links only while it is busy. A call that outlasts its link is served once.
func TestLinksComeAndGo(t *testing.T) {
	w, _ := simWorld(t)
	var begun atomic.Int32
	gate, errs := make(chan struct{}), make(chan error)
	c, server := w.pair(t, func(_ context.Context, r transport.Request) {
		if r.PayloadLen() == 0 {
			begun.Add(1)
			<-gate
		}
		_ = r.Reply(wire.StatusOK, nil, nil, 0)
	}, func(c *tcp.Config) { c.Streams, c.Keepalive = 4, 5*time.Millisecond })
	w.spread(t, c, server, 4)
	for range 4 {
		go func() {
			_, err := c.Call(t.Context(), wire.OpTest, nil, nil, nil)
			errs <- err
		}()
	}
	until(t, "one link is left", func() bool { return begun.Load() >= 4 && server.Stats().LinksRDMA == 1 })
	close(gate)
	for range 4 {
		if err := <-errs; err != nil || begun.Load() != 4 {
			t.Errorf("%d handlers: %v", begun.Load(), err)
		}
	}
	w.spread(t, c, server, 4)
}

// A server does not take a client for dead whose only queue pair has failed.
func TestFailedQueuePairIsNoHangup(t *testing.T) {
	w, _ := simWorld(t)
	heard := make(chan (<-chan struct{}), 1)
	var client *Fabric
	c, server := w.pair(t, func(_ context.Context, r transport.Request) {
		heard <- r.(transport.Hangup).HungUp()
		_ = r.Reply(wire.StatusOK, nil, nil, 0)
	}, func(c *tcp.Config) { c.Streams, c.BackoffMin, client = 1, time.Hour, c.Fabric.(*Fabric) })
	if _, err := c.Call(t.Context(), wire.OpTest, nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	client.devices["sim0"].fail(0, net.ErrClosed)
	until(t, "the link is gone", func() bool { return server.Stats().LinksRDMA == 0 })
	select {
	case <-<-heard:
		t.Error("the client counts as gone")
	default:
	}
}

func twoRails(t *testing.T) (*world, *sim.Fabric) {
	on := func(addr string) sim.Config { return sim.Config{Addrs: []netip.Addr{netip.MustParseAddr(addr)}} }
	w, net := simWorld(t, on("10.0.0.1"), on("10.0.1.1"))
	w.devices = []string{"sim0", "sim1"}
	return w, net
}

func TestIdleClientChangesRails(t *testing.T) {
	w, net := twoRails(t)
	c, _ := w.pair(t, w.echo)
	net.Kill("sim0")
	w.checkEcho(t, c, 100, 1)
}

// A read into a program's buffer succeeds although its link came up after Expose, on another device.
func TestRailComesAfterExpose(t *testing.T) {
	w, _ := twoRails(t)
	c, _ := w.pair(t, w.echo)
	r := newProgramRegion(t, 64<<10)
	if _, err := c.Expose(r); err != nil || !c.UseRail(1) {
		t.Fatal(err)
	}
	if _, err := c.Call(t.Context(), wire.OpTest, nil, get(t, w, len(r.Bytes)), foreign(r.Bytes)); err != nil {
		t.Error(err)
	}
}

// Releases up to 0.3 give up on a peer without a free receive, so their queue pairs get receives of their own.
func TestReleasedClientSharesNothing(t *testing.T) {
	w, _ := simWorld(t)
	f := w.fabric(t)
	old := offer{global: true, mtu: 5, receives: receives}
	q, err := f.Accept(somewhere, somewhere, 0, old.encode()[:offerSize])
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	if f.Stats().srqs != 0 {
		t.Errorf("%+v", f.Stats())
	}
}
