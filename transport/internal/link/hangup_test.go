package link

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// HungUp is closed when a client's process closes its connections, and is new when the client
// connects again.
func TestHangup(t *testing.T) {
	heard := make(chan (<-chan struct{}), 2)
	tr := newTransport(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serve(t, tr, l, func(_ context.Context, r transport.Request) {
		heard <- r.(transport.Hangup).HungUp()
		_ = r.Reply(wire.StatusOK, nil, nil, 0)
	})
	c := dial(t, newTransport(t, func(c *Config) { c.Streams = 1 }), transport.Addr{Network: "tcp", Address: l.Addr().String()})
	call := func() <-chan struct{} {
		t.Helper()
		if _, err := c.Call(t.Context(), wire.OpMeta, nil, nil, nil); err != nil {
			t.Fatal(err)
		}
		return <-heard
	}
	hungUp := call()
	if isDone(hungUp) {
		t.Fatal("the client has hung up, and still calls")
	}
	for i := range c.links { // as the kernel does for a process that ends
		if l := c.links[i].Load(); l != nil {
			l.fail(errHangup)
		}
	}
	<-hungUp
	if isDone(call()) {
		t.Error("the client is back, and counts as gone")
	}
}

// A slowListener's connections write nothing while stall is locked.
type slowListener struct {
	net.Listener
	stall sync.Mutex
}

func (l *slowListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	return beforeWrite{nc, func() { l.stall.Lock(); defer l.stall.Unlock() }}, err
}

// A client does not hang up on a replica that is only slow, and does not mistake its late reply for the next one.
func TestASlowReplicaKeepsItsLinks(t *testing.T) {
	plain, addr := listen(t, "tcp")
	l := &slowListener{Listener: plain}
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	serve(t, newTransport(t), l, func(_ context.Context, r transport.Request) {
		giveUp()
		_ = r.Reply(wire.StatusOK, r.Header(), nil, 0)
	})
	c := dial(t, newTransport(t, func(c *Config) { c.Streams, c.CancelWait = 1, time.Millisecond }), addr)
	first := c.links[0].Load()
	l.stall.Lock()
	_, err := c.Call(ctx, wire.OpMeta, []byte("late"), nil, nil)
	l.stall.Unlock()
	if !errors.Is(err, context.Canceled) {
		t.Errorf("the cancelled call: %v", err)
	}
	if r, err := c.Call(t.Context(), wire.OpMeta, []byte("next"), nil, nil); err != nil || string(r.Header) != "next" {
		t.Errorf("the next call: %q, %v", r.Header, err)
	}
	if first.dead.Load() {
		t.Error("the client has closed its link")
	}
}
