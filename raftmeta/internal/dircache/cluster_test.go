package dircache_test

import (
	"context"
	"reflect"
	"testing"
	"time"

	"go.uber.org/goleak"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
	"rfs/transport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A Client is a real session's, whose cache a test can look into (export_test.go). Package session does not export the
// cache.
type Client struct {
	*session.Client
	names   *dircache.Cache
	backlog *dircache.Backlog
}

// cluster is a metadata service with its clients.
type cluster struct {
	*metatest.Cluster[*replica.Replica]
	sync bool // clients have SyncNames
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

// beganAt is began for one replica and a cluster version.
func beganAt(t testing.TB, version placement.Version) *cluster {
	t.Helper()
	c := newCluster(t, 1, nil)
	c.Found(founder{c.client(), version})
	return c
}

// A founder makes clusters of a version.
type founder struct {
	*Client
	version placement.Version
}

func (f founder) ClusterInit(ctx context.Context) (rfs.UUID, error) {
	return f.ClusterInitAt(ctx, f.version)
}

// client returns a client without session, closed when the test ends.
func (c *cluster) client(options ...func(*session.Config)) *Client {
	c.T.Helper()
	cfg := session.Config{Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: c.Transport("client"), Arena: c.Arena, SyncNames: c.sync}
	for _, set := range options {
		set(&cfg)
	}
	cl := &Client{Client: metatest.Must[*session.Client](c.T)(session.NewClient(cfg))}
	cl.names = (*dircache.Cache)(reflect.ValueOf(cl.Client).Elem().FieldByName("names").UnsafePointer())
	cl.backlog = cl.names.Backlog()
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

func (c *cluster) reads() (n uint64) {
	for _, s := range c.Replicas {
		n += s.R.Stats().Reads
	}
	return n
}
