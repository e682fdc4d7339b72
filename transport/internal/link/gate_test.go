package link

import (
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/simnet"
	"rfs/transport"
)

// from is a connection that seems to come from another host.
type from struct {
	net.Conn
	addr string
}

func (f from) RemoteAddr() net.Addr { a, _ := net.ResolveTCPAddr("tcp", f.addr); return a }

// A host whose connections are silent does not keep other hosts out.
func TestNoSourceFillsTheGate(t *testing.T) {
	g := gate{limit: 4}
	enter := func(addr string) (*newcomer, net.Conn) {
		near, far := net.Pipe()
		t.Cleanup(func() { near.Close(); far.Close() })
		return g.enter(from{near, addr}), near
	}
	var conns []net.Conn
	for range 4 {
		n, nc := enter("10.0.0.1:1")
		if n == nil {
			t.Fatal("refused while there was room")
		}
		conns = append(conns, nc)
	}
	if n, _ := enter("10.0.0.1:9"); n != nil {
		t.Error("a source has more than all")
	}
	second, _ := enter("10.0.0.2:1")
	if second == nil {
		t.Fatal("another host was kept out")
	}
	if _, err := conns[0].Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the oldest peer was not cut off: %v", err)
	}
	if n, _ := enter("[2001:db8::1]:1"); n == nil {
		t.Error("a third host was kept out")
	}
	if n, _ := enter("[2001:db8::2]:1"); n != nil {
		t.Error("one network of IPv6 counts as many hosts")
	}
	g.leave(second)
	if n, _ := enter("10.0.0.1:1"); n == nil {
		t.Error("no room after one has left")
	}
	if len(g.in) != 4 {
		t.Errorf("%d are in", len(g.in))
	}
}

// Silent peers on TCP do not keep local peers out. The server refuses peers beyond the bound, until others have left.
func TestHandshakesAreBounded(t *testing.T) {
	srv := newTransport(t, func(c *Config) { c.MaxHandshakes, c.Handshake = 2, time.Hour })
	l, addr := listen(t, "tcp")
	local, localAddr := listen(t, "unix")
	serve(t, srv, l, carrierHandler)
	serve(t, srv, local, carrierHandler)
	var silent []net.Conn
	for range 2 {
		nc, err := net.Dial("tcp", addr.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		silent = append(silent, nc)
	}
	for entered(srv) < 2 {
		time.Sleep(time.Millisecond)
	}
	_, err := newTransport(t).Dial(t.Context(), addr)
	if err == nil || errors.Is(err, transport.ErrRefused) || !strings.Contains(err.Error(), "try again") {
		t.Errorf("the third peer: %v", err)
	}
	dial(t, newTransport(t), localAddr)
	for _, nc := range silent {
		nc.Close()
	}
	for entered(srv) > 0 {
		time.Sleep(time.Millisecond)
	}
	dial(t, newTransport(t), addr)
}

// entered returns the number of remote peers that are not authenticated yet.
func entered(srv *Transport) int {
	srv.remote.mu.Lock()
	defer srv.remote.mu.Unlock()
	return len(srv.remote.in)
}

// The server closes a silent connection after the time for a handshake, and gives its place to the next peer.
func TestASilentPeerLosesItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, addr := simnet.Steady(), transport.Addr{Network: "tcp", Address: "server:1"}
		l, err := n.Listen(addr.Network, addr.Address)
		if err != nil {
			t.Fatal(err)
		}
		serve(t, newTransport(t, func(c *Config) { c.MaxHandshakes = 1 }), l, carrierHandler)
		silent, err := n.Dial(t.Context(), addr.Network, addr.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		if _, err := silent.Read(make([]byte, 1)); err == nil {
			t.Error("a silent peer was sent something")
		}
		dial(t, newTransport(t, func(c *Config) { c.Dial, c.Streams = n.Dial, 1 }), addr)
	})
}

// Unauthenticated peers cannot fill the log.
func TestRefusalsAreLoggedInBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h logLimit
		lines := 0
		for range 1000 {
			if _, ok := h.allow(); ok {
				lines++
			}
		}
		if lines != maxLines {
			t.Errorf("%d lines", lines)
		}
		time.Sleep(logWindow)
		if passed, ok := h.allow(); !ok || passed != 1000-maxLines {
			t.Errorf("a minute later: %v, and %d were passed over", ok, passed)
		}
	})
}
