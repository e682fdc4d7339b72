package link

import (
	"errors"
	"net"
	"testing"
)

// An idleFabric has queue pairs that are never connected.
type idleFabric struct {
	QPair
	closed func()
}

func (f *idleFabric) Rails() int                                       { return 1 }
func (f *idleFabric) Added() <-chan struct{}                           { return nil }
func (f *idleFabric) Open(_, _ net.Addr, _ int, _ bool) (QPair, error) { return f, nil }
func (f *idleFabric) Close() error                                     { f.closed(); return nil }

// The streams of a Conn try for a queue pair at the same time, and share the reason why there is none. One that begins
// clears it.
func TestAnUpgradeFailsWhileAnotherBegins(t *testing.T) {
	l, addr := listen(t, "tcp")
	serve(t, newTransport(t), l, roleHandler)
	f := &idleFabric{closed: func() {}}
	c := dial(t, newTransport(t, func(c *Config) { c.Fabric, c.Streams = f, 1 }), addr)
	f.closed = func() { _ = c.setNoQPair(nil) }
	if _, err := c.dial(t.Context(), "tcp", addr.Address, 0, qpMust); !errors.Is(err, errNoQPair) {
		t.Errorf("a link to a peer without RDMA: %v", err)
	}
}
