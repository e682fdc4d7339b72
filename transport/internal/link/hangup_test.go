package link

import (
	"context"
	"net"
	"testing"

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
