package server

import (
	"testing"
	"testing/synctest"

	"rfs/transport"
)

// The servers of a daemon's targets share the connections to its peers. A server that ends leaves them open for the others.
func TestServersSharePeers(t *testing.T) { synctest.Test(t, testServersSharePeers) }

func testServersSharePeers(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	one, two, peer := c.daemons[0], c.daemons[1], c.daemons[2].node.Addr
	shared := &transport.Lines{T: c.tr}
	defer shared.Close()
	c.opts.Peers = shared
	for _, d := range []*daemon{one, two} {
		c.stop(d)
		c.start(d)
	}
	conn, err := one.s.peers.Conn(c.ctx(), peer)
	if err != nil {
		t.Fatal(err)
	}
	c.stop(one)
	if again, err := two.s.peers.Conn(c.ctx(), peer); err != nil || again != conn {
		t.Errorf("another connection, or none: %v", err)
	}
	c.stop(two)
}
