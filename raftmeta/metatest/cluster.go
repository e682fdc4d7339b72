package metatest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
)

// A Replica serves the metadata service until it is closed.
type Replica interface {
	transport.Handler
	Close() error
}

// A Server is a replica with its store and its listener.
type Server[R Replica] struct {
	Addr transport.Addr
	FS   vfs.FS // holds the store; a test may replace it while the replica is stopped
	R    R
	Stop func() error
}

// A Cluster is a metadata service that ends with its test. In a bubble of testing/synctest it has a simulated network,
// and elsewhere Unix sockets in Dir.
type Cluster[R Replica] struct {
	T        testing.TB
	Dir      string
	Arena    *arena.Arena
	Replicas []*Server[R]

	network  *simnet.Network // nil outside a bubble
	patience time.Duration
	open     func(s *Server[R], t transport.Transport, join bool) (R, error)
	leads    func(R) bool
}

// NewCluster returns a cluster without replicas. open opens a replica on the given transport, and leads reports
// whether a replica is the leader.
func NewCluster[R Replica](t testing.TB, open func(s *Server[R], t transport.Transport, join bool) (R, error), leads func(R) bool) *Cluster[R] {
	t.Helper()
	c := &Cluster[R]{T: t, Arena: Must[*arena.Arena](t)(arena.New(arena.Config{Bytes: 64 << 20})), open: open, leads: leads}
	if time.Now().UTC().Year() == 2000 { // the clock of a synctest bubble starts in 2000
		c.network, c.patience = simnet.Steady(), 3*Patience
	} else {
		c.Dir, c.patience = t.TempDir(), Patience
	}
	t.Cleanup(func() {
		for i := range c.Replicas {
			c.Stop(i)
		}
		if err := c.Arena.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// Transport returns a transport that uses the cluster's key.
func (c *Cluster[R]) Transport(name string) transport.Transport {
	cfg := tcp.Config{Key: bytes.Repeat([]byte{7}, 32), Cluster: ClusterID, Name: name, Streams: 1, Log: slog.New(slog.DiscardHandler),
		// A short backoff lets the first call reach a replica that has just restarted.
		BackoffMin: 5 * time.Millisecond, BackoffMax: 50 * time.Millisecond,
	}
	if c.network != nil {
		cfg.Dial = c.network.Dial
	}
	return Must[*tcp.Transport](c.T)(tcp.New(cfg))
}

// Addr returns the address of a process with this name.
func (c *Cluster[R]) Addr(name string) transport.Addr {
	return transport.Addr{Network: "unix", Address: filepath.Join(c.Dir, name)}
}

// Listen returns a listener at the address.
func (c *Cluster[R]) Listen(a transport.Addr) net.Listener {
	c.T.Helper()
	listen := net.Listen
	if c.network != nil {
		listen = c.network.Listen
	}
	return Must[net.Listener](c.T)(listen(a.Network, a.Address))
}

// Add starts one more replica with an empty store, and returns its index in Replicas.
func (c *Cluster[R]) Add(join bool) int {
	i := len(c.Replicas)
	c.Replicas = append(c.Replicas, &Server[R]{Addr: c.Addr(fmt.Sprint("r", i)), FS: vfs.NewMem()})
	c.Start(i, join)
	return i
}

// Start opens replica i on its store and serves it.
func (c *Cluster[R]) Start(i int, join bool) {
	c.T.Helper()
	s, tr := c.Replicas[i], c.Transport(fmt.Sprint("replica", i))
	r := Must[R](c.T)(c.open(s, tr, join))
	l := c.Listen(s.Addr)
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- tr.Serve(ctx, l, r) }()
	s.R = r
	s.Stop = sync.OnceValue(func() error {
		err := r.Close()
		cancel()
		return errors.Join(err, <-served)
	})
}

// Stop stops replica i, which keeps its store.
func (c *Cluster[R]) Stop(i int) {
	if err := c.Replicas[i].Stop(); err != nil {
		c.T.Error(err)
	}
}

// Addrs returns where the replicas are.
func (c *Cluster[R]) Addrs() (out []transport.Addr) {
	for _, s := range c.Replicas {
		out = append(out, s.Addr)
	}
	return out
}

// Ctx returns a context that lasts for Patience.
func (c *Cluster[R]) Ctx() context.Context { return c.CtxFor(c.patience) }

// CtxFor returns a context that lasts for d.
func (c *Cluster[R]) CtxFor(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.T.Cleanup(cancel)
	return ctx
}

// Leader waits until there is a leader, and returns its index in Replicas.
func (c *Cluster[R]) Leader() int {
	c.T.Helper()
	found := -1
	c.Eventually("a leader", func() bool {
		for i, s := range c.Replicas {
			if c.leads(s.R) {
				found = i
				return true
			}
		}
		return false
	})
	return found
}

// Eventually polls until f returns true. The interval grows, so that waiting out a lease takes only about 100 calls.
func (c *Cluster[R]) Eventually(what string, f func() bool) {
	c.T.Helper()
	for began := time.Now(); !f(); time.Sleep(time.Millisecond + time.Since(began)/16) {
		if time.Since(began) > c.patience {
			c.T.Fatalf("no %s within %v", what, c.patience)
		}
	}
}

// An Admin is a client that can make a cluster.
type Admin interface {
	ClusterInit(context.Context) (rfs.UUID, error)
	RegisterNode(context.Context, placement.Node) error
	RegisterTarget(ctx context.Context, t placement.Target, clean bool) error
	CreatePool(context.Context, attr.PoolSpec) (rfs.PoolID, error)
}

// Found initializes the cluster, registers six targets that no daemon serves, and creates a pool.
func (c *Cluster[R]) Found(cl Admin) {
	c.T.Helper()
	Must[rfs.UUID](c.T)(cl.ClusterInit(c.Ctx()))
	node := placement.Node{ID: rfs.NewUUID(), Name: "n", Addr: c.Addr("none")}
	OK(c.T, cl.RegisterNode(c.Ctx(), node))
	for i := range 6 {
		OK(c.T, cl.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{1, byte(i)}, Node: node.ID, Name: fmt.Sprint("t", i), Capacity: 1 << 40}, true))
	}
	Must[rfs.PoolID](c.T)(cl.CreatePool(c.Ctx(), attr.PoolSpec{Name: "p", Scheme: placement.Scheme{K: 4, M: 2}, Slots: 16}))
}
