package link

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/fair"
	"rfs/internal/base/testseed"
	"rfs/internal/simnet"
	"rfs/transport"
	"rfs/transport/wire"
)

type unusedBuf []byte

func (b unusedBuf) Bytes() []byte { return b }
func (unusedBuf) Retain()         {}
func (unusedBuf) Release()        {}

// Only clients that use their credits divide the server's. The test counts the requests that reach a stalled handler.
func TestCreditsFollowDemand(t *testing.T) { synctest.Test(t, testCreditsFollowDemand) }

func testCreditsFollowDemand(t *testing.T) {
	n, addr := simnet.Steady(), transport.Addr{Network: "tcp", Address: "server:1"}
	l, err := n.Listen(addr.Network, addr.Address)
	if err != nil {
		t.Fatal(err)
	}
	quiet := func(c *Config) { c.Dial, c.Streams, c.Keepalive, c.Dead = n.Dial, 1, time.Hour, 2*time.Hour }
	srv, tr := newTransport(t, quiet, func(c *Config) { c.TotalBytes = 128 << 20 }), newTransport(t, quiet)
	serve(t, srv, l, func(ctx context.Context, r transport.Request) {
		<-ctx.Done()
		_ = r.Reply(wire.StatusCancelled, nil, nil, 0)
	})
	conns := make([]*Conn, testseed.Steps(100, 10_000))
	for i := range conns {
		conns[i] = dial(t, tr, addr)
	}
	dst := make(unusedBuf, 1<<20)
	// read starts n reads on each connection, and returns how many of them reach the server.
	read := func(on []*Conn, n, size int) (arrived int64, stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		before := srv.stats.served.Load()
		for _, c := range on {
			for range n {
				wg.Go(func() { c.Call(ctx, wire.OpRead, nil, nil, dst[:size]) })
			}
		}
		time.Sleep(3 * busyTime)
		return srv.stats.served.Load() - before, func() { cancel(); wg.Wait(); time.Sleep(3 * busyTime) }
	}
	for _, c := range []struct{ others, size, want int }{
		{0, 1 << 20, 64}, {3, 1 << 20, 32}, {40, 1 << 20, 4}, {40, 4096, 32}, {0, 4096, 256}, {0, 1 << 20, 64},
	} {
		_, stopOthers := read(conns[1:][:c.others], 2, 1<<20)
		got, stop := read(conns[:1], 300, c.size)
		if got != int64(c.want) {
			t.Errorf("%+v: %d reads are under way", c, got)
		}
		stop()
		stopOthers()
	}
}

// A server that answers at once never sees a full window.
func TestBytesAreDemand(t *testing.T) {
	var d demand
	for i := 1; i <= 4; i++ {
		if got := d.begin(wire.OpRead, 1<<20); got != (i == 4) {
			t.Errorf("MiB %d: busy is %v", i, got)
		}
		d.end(wire.OpRead, 1<<20)
	}
}

// The short call may be a long poll, or wait for a hanging disk.
func TestALongCallDoesNotWaitForAShortOne(t *testing.T) {
	var w window
	w.update(wire.Grant{Messages: 256, Bytes: baseCredits, Serial: 1})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for i, cost := range []uint64{leastCost, transport.MaxPayload, transport.MaxPayload} {
		if _, _, ok := w.acquire(ended, fair.Key{}, cost, nil); ok != (i < 2) {
			t.Errorf("call %d: begun is %v", i, ok)
		}
	}
}

// An idle client would take a grant for an old one if those of others had moved the serial by half of its range.
func TestEachSessionNumbersItsGrants(t *testing.T) {
	c := credits{cfg: &Config{}}
	var idle, other session
	first := c.grant(&idle).Serial
	c.grant(&other)
	if next := c.grant(&idle).Serial; next != first+1 {
		t.Errorf("grant %d follows grant %d", next, first)
	}
}
