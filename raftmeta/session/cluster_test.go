package session

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
	"rfs/transport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cluster is a metadata service with its clients.
type cluster struct {
	*metatest.Cluster[*replica.Replica]
}

func newCluster(t testing.TB, n int, options func(*replica.Options)) *cluster {
	t.Helper()
	c := &cluster{}
	c.Cluster = metatest.NewCluster(t, func(s *metatest.Server[*replica.Replica], tr transport.Transport, join bool) (*replica.Replica, error) {
		o := replica.Options{
			Dir: "store", FS: s.FS, Addr: s.Addr, Transport: tr, Arena: c.Arena, Join: join, TargetLease: time.Hour,
		}
		if options != nil {
			options(&o)
		}
		return replica.Open(o)
	}, func(r *replica.Replica) bool { return r.Stats().Leads })
	for range n {
		c.Add(false)
	}
	return c
}

// began makes a cluster of n replicas with six targets, which nobody serves, and a pool.
func began(t testing.TB, n int, options func(*replica.Options)) *cluster {
	t.Helper()
	c := newCluster(t, n, options)
	c.Found(c.client())
	return c
}

// client returns a client without session, closed when the test ends.
func (c *cluster) client(options ...func(*Config)) *Client {
	c.T.Helper()
	cfg := Config{Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: c.Transport("client"), Arena: c.Arena}
	for _, set := range options {
		set(&cfg)
	}
	cl := metatest.Must[*Client](c.T)(NewClient(cfg))
	c.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = cl.Close(ctx)
	})
	return cl
}

// session returns a client with a session.
func (c *cluster) session(ev attr.Events) *Client {
	c.T.Helper()
	cl := c.client()
	_, err := cl.OpenSession(c.Ctx(), "test", ev)
	metatest.OK(c.T, err)
	return cl
}

func (c *cluster) proposals() (n uint64) {
	for _, s := range c.Replicas {
		n += s.R.Stats().Proposals
	}
	return n
}

// delegated returns a client that has the names of a new directory.
func (c *cluster) delegated() (*Client, rfs.InodeID) {
	c.T.Helper()
	cl := c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](c.T)(cl.Mkdir(c.Ctx(), rfs.RootInode, fmt.Sprint("of ", cl.Session()), 0o755, 0, 0)).Inode
	metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, "first0", attr.MknodSpec{Mode: attr.TypeFile}))
	made := metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, "first1", attr.MknodSpec{Mode: attr.TypeFile}))
	var closed func()
	for i := 0; i < 100 && closed == nil; i++ { // the first calls let the kernel cache nothing
		closed = cl.KeepNew(&made)
	}
	if closed == nil { // the client has not made the file by itself
		c.T.Fatal("the directory is not delegated")
	}
	closed()
	return cl, dir
}

// lateDials is a transport whose peers take 3 s to answer a dial, like processes on a busy machine.
type lateDials struct{ transport.Transport }

func (l lateDials) Dial(ctx context.Context, addr transport.Addr) (transport.Conn, error) {
	pause.For(ctx, 3*time.Second)
	return l.Transport.Dial(ctx, addr)
}

func TestInitWaitsForLateReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		cl := c.client(func(cfg *Config) { cfg.Transport = lateDials{cfg.Transport} })
		metatest.Must[rfs.UUID](t)(cl.ClusterInit(c.Ctx()))
		c.Leader()
	})
}
