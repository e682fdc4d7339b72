package replica

import (
	"context"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testNonce is that of commands which no client sends.
const testNonce = 77

// productionLease is the default of Options.TargetLease. The targets of began have a longer one, as they send no
// heartbeats.
const productionLease = 6 * time.Second

// cluster is a metadata service with its clients.
type cluster struct {
	*metatest.Cluster[*Replica]
	options func(*Options)
	sync    bool // clients have SyncNames
}

type server = metatest.Server[*Replica]

func newCluster(t testing.TB, n int, options func(*Options)) *cluster {
	t.Helper()
	c := &cluster{options: options}
	c.Cluster = metatest.NewCluster(t, func(s *server, tr transport.Transport, join bool) (*Replica, error) {
		o := Options{Dir: "store", FS: s.FS, Addr: s.Addr, Transport: tr, Arena: c.Arena, Join: join}
		if c.options != nil {
			c.options(&o)
		}
		return Open(o)
	}, func(r *Replica) bool { return r.lead.Load() != nil })
	for range n {
		c.Add(false)
	}
	return c
}

// began makes a cluster of n replicas with six targets, which nobody serves, and a pool.
func began(t testing.TB, n int, options func(*Options)) *cluster {
	t.Helper()
	c := newCluster(t, n, func(o *Options) {
		o.TargetLease = time.Hour
		if options != nil {
			options(o)
		}
	})
	c.Found(c.client())
	return c
}

// client returns a client without session, closed when the test ends.
func (c *cluster) client() *session.Client { return c.clientBy(c.Transport("client")) }

// clientBy is client with a transport.
func (c *cluster) clientBy(tr transport.Transport) *session.Client {
	c.T.Helper()
	cl := metatest.Must[*session.Client](c.T)(session.NewClient(session.Config{
		Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: tr, Arena: c.Arena, SyncNames: c.sync,
	}))
	c.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = cl.Close(ctx)
	})
	return cl
}

// session returns a client with a session.
func (c *cluster) session(ev attr.Events) *session.Client {
	c.T.Helper()
	cl := c.client()
	_, err := cl.OpenSession(c.Ctx(), "test", ev)
	metatest.OK(c.T, err)
	return cl
}

// command has the leader serve a command that no method of a client sends.
func (c *cluster) command(cmd *metapb.Command) error {
	c.T.Helper()
	conn := metatest.Must[transport.Conn](c.T)(c.Transport("command").Dial(c.Ctx(), c.Replicas[c.Leader()].Addr))
	defer conn.Close()
	cmd.Nonce, cmd.Seq = random.Uint64()|1, 1
	rep := new(metapb.Response)
	req := &metapb.Request{Kind: &metapb.Request_Command{Command: cmd}, Version: uint32(placement.Newest)}
	st, err := metapb.Exchange(c.Ctx(), conn, c.Arena, wire.OpMeta, req, rep, 0)
	metatest.OK(c.T, err)
	return metapb.Error(wire.OpMeta, st, rep)
}

// aged returns a client of the release that understands versions up to v: all its requests say so.
func (c *cluster) aged(v placement.Version) *session.Client {
	return c.clientBy(metatest.Tap(c.Transport("aged"), func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			req, events := new(metapb.Request), new(metapb.EventsRequest)
			var err error
			switch op {
			case wire.OpMeta:
				if err = proto.Unmarshal(hdr, req); err == nil {
					req.Version = uint32(v)
					hdr, err = proto.Marshal(req)
				}
			case wire.OpEvents:
				if err = proto.Unmarshal(hdr, events); err == nil {
					events.Version = uint32(v)
					hdr, err = proto.Marshal(events)
				}
			}
			if err != nil {
				return transport.Reply{}, err
			}
			return call(ctx, op, hdr, src, dst)
		}
	}))
}
