package link

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// watchedConn is a stream with the keepalive option of TCP.
type watchedConn struct{ net.Conn }

func (watchedConn) SetKeepAliveConfig(net.KeepAliveConfig) error { return nil }

type watchedNet struct{ *memNet }

func (n watchedNet) Accept() (net.Conn, error) {
	c, err := n.memNet.Accept()
	return watchedConn{c}, err
}

func (n watchedNet) dial(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.memNet.dial(ctx, network, address)
	return watchedConn{c}, err
}

// afterIdling runs f with four links that were idle for a minute. The server holds each OpTest. Unless it agrees, it
// answers pings as earlier releases do.
func afterIdling(t *testing.T, agrees bool, f func(t *testing.T, n *memNet, c *Conn, srv *Transport), more ...func(*Config)) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		var ln net.Listener = n
		if agrees {
			ln = watchedNet{n}
		}
		tr, srv := newTransport(t, append(more, func(c *Config) { c.Dial, c.Streams = watchedNet{n}.dial, 4 })...), newTransport(t)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() {
			_ = srv.Serve(ctx, ln, transport.HandlerFunc(func(call context.Context, r transport.Request) {
				if r.Op() == wire.OpTest {
					<-ctx.Done()
				}
				answer(call, r)
			}))
		})
		c, err := tr.Dial(ctx, transport.Addr{Network: "tcp", Address: "memory"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		time.Sleep(time.Minute)
		f(t, n, c.(*Conn), srv)
	})
}

func TestIdleLinksRest(t *testing.T) {
	for _, agrees := range []bool{true, false} {
		afterIdling(t, agrees, func(t *testing.T, _ *memNet, c *Conn, _ *Transport) {
			for range 2 {
				before := c.t.stats.framesIn.Load()
				time.Sleep(10 * time.Minute)
				if n := c.t.stats.framesIn.Load() - before; (n == 0) != agrees || c.t.stats.linkErrors.Load() > 0 {
					t.Errorf("the server agrees: %v; %d frames, %d broken links", agrees, n, c.t.stats.linkErrors.Load())
				}
				if _, err := c.Call(t.Context(), wire.OpRead, nil, nil, nil); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

// Polls put the ticks off only while they are answered.
func TestPollsHideNoSilentServer(t *testing.T) {
	afterIdling(t, true, func(t *testing.T, n *memNet, c *Conn, _ *Transport) {
		poll := func() {
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
			defer cancel()
			_, _ = c.Call(ctx, wire.OpEvents, nil, nil, nil)
		}
		for range 10 {
			poll()
			if time.Sleep(2 * time.Second); c.links[0].Load().rest.unused.Load() != 0 {
				t.Fatal("the link has ticked")
			}
		}
		poll()
		n.setDown(true)
		n.cut(true)
		for range 4 {
			go poll()
			time.Sleep(4 * time.Second)
		}
		if synctest.Wait(); c.Carrier() != "" {
			t.Error("a link is up")
		}
	})
}

// A noFabric has no device, and counts the tries.
type noFabric struct {
	idleFabric
	tries atomic.Int32
}

func (f *noFabric) Open(_, _ net.Addr, _ int, _ bool) (QPair, error) {
	f.tries.Add(1)
	return nil, errNoQPair
}

func TestOnlyLinksInUseTryRDMAAgain(t *testing.T) {
	f := new(noFabric)
	afterIdling(t, true, func(t *testing.T, _ *memNet, c *Conn, _ *Transport) {
		before := f.tries.Load()
		if time.Sleep(10 * time.Minute); f.tries.Load() != before {
			t.Errorf("%d tries at rest", f.tries.Load()-before)
		}
		_, err := c.Call(t.Context(), wire.OpRead, nil, nil, nil)
		if synctest.Wait(); err != nil || f.tries.Load() == before {
			t.Errorf("no try after a call: %v", err)
		}
	}, func(c *Config) { c.Fabric = f })
}

// All links to a peer that hangs end, also those that rest.
func TestRestHidesNoSilentServer(t *testing.T) {
	for _, x := range []struct {
		name          string
		op            wire.Op
		after, within time.Duration
	}{
		{"first call", wire.OpTest, 0, 9 * time.Second},
		{"long call", wire.OpTest, time.Minute, 15 * time.Second},
	} {
		afterIdling(t, true, func(t *testing.T, n *memNet, c *Conn, _ *Transport) {
			n.setDown(true)
			if x.after == 0 {
				n.cut(true)
			}
			go c.Call(t.Context(), x.op, nil, nil, nil)
			time.Sleep(x.after)
			n.cut(true)
			time.Sleep(x.within)
			if synctest.Wait(); c.Carrier() != "" {
				t.Errorf("%s: a link is up after %v", x.name, x.within)
			}
		})
	}
}

// A server watches a client that has a call under way, even if the request has overtaken a PING with flagRest.
func TestRestHidesNoSilentClient(t *testing.T) {
	for _, overtaken := range []bool{false, true} {
		afterIdling(t, true, func(t *testing.T, n *memNet, c *Conn, srv *Transport) {
			go c.Call(t.Context(), wire.OpTest, nil, nil, nil)
			l := c.links[0].Load()
			if synctest.Wait(); overtaken {
				l.sendRest(wire.TypePing)
			}
			synctest.Wait()
			l.markDead(errHangup) // it writes nothing more, but stays open
			time.Sleep(16 * time.Second)
			if srv.stats.linkErrors.Load() != 1 {
				t.Errorf("overtaken: %v; the server keeps the link", overtaken)
			}
		})
	}
}
