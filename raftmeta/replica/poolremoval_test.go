package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// A trial is a cluster with a second pool, and a directory in a further group on a host of its own.
type trial struct {
	*cluster
	user *session.Client
	pool rfs.PoolID
	dir  rfs.InodeID
}

var trialPool = attr.PoolSpec{Name: "trial", Scheme: placement.Scheme{K: 2, M: 1}, Slots: 4}

func newTrial(t *testing.T) *trial {
	c := &trial{cluster: began(t, 1, func(o *Options) {
		o.First, o.TargetLease = []transport.Addr{{Network: "unix", Address: "r0"}}, productionLease
	})}
	c.user = c.session(attr.Events{})
	c.pool = metatest.Must[rfs.PoolID](t)(c.user.CreatePool(c.Ctx(), trialPool))
	host := c.Add(true)
	metatest.Must[attr.Group](t)(c.user.AddGroup(c.Ctx(), c.Replicas[host].Addr))
	c.dir = metatest.Must[attr.JobSpace](t)(c.user.CreateJob(c.Ctx(), attr.JobSpec{Name: "j", Birth: attr.Birth{InGroup: true, Group: 1}})).Inode
	return c
}

// remove removes the pool. It calls f before the command with a number: 1 closes the pool, and 2 removes it.
func (c *trial) remove(want error, number int, f func()) {
	c.T.Helper()
	admin := c.clientBy(metatest.Tap(c.Transport("admin"), func(to transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if req := new(metapb.Request); op == wire.OpMeta && proto.Unmarshal(hdr, req) == nil && req.GetCommand() != nil {
				if number--; number == 0 {
					f()
				}
			}
			return call(ctx, op, hdr, src, dst)
		}
	}))
	err := admin.RemovePool(c.CtxFor(10*time.Second), "trial")
	if m := c.Replicas[0].R.Map(); !errors.Is(err, want) || m.IsRemoved(c.pool) != (want == nil) || m.Removals.Closed != 0 {
		c.T.Fatalf("got %v and %+v, want %v", err, m.Removals, want)
	}
}

func TestRemovePool(t *testing.T) {
	simnet.Run(t, "an unreported file", func(t *testing.T) {
		c := newTrial(t)
		metatest.OK(t, c.user.SetPool(c.Ctx(), c.dir, c.pool))
		sub := metatest.Must[attr.Attr](t)(c.user.Mkdir(c.Ctx(), c.dir, "sub", 0o755, 0, 0)).Inode
		metatest.OK(t, c.user.SetPool(c.Ctx(), c.dir, 0))
		other := c.session(attr.Events{})
		metatest.Must[attr.Attr](t)(c.user.Mknod(c.Ctx(), sub, "f", attr.MknodSpec{Mode: attr.TypeFile}))
		metatest.OK(t, other.SetPool(c.Ctx(), sub, 0))
		c.remove(rfs.ErrNotEmpty, 1, func() { t.Error("a pool in use is closed") })
		metatest.Must[attr.Attr](t)(other.Unlink(c.Ctx(), sub, "f"))
		metatest.OK(t, other.Settle(c.Ctx(), sub))
		c.remove(nil, 0, nil)
		if id := metatest.Must[rfs.PoolID](t)(c.user.CreatePool(c.Ctx(), trialPool)); id == c.pool {
			t.Errorf("the id %d is used again", id)
		}
	})
	simnet.Run(t, "a user comes before the closing", func(t *testing.T) {
		c := newTrial(t)
		c.remove(rfs.ErrNotEmpty, 1, func() { metatest.OK(t, c.user.SetPool(c.Ctx(), c.dir, c.pool)) })
	})
	simnet.Run(t, "a user comes after the search", func(t *testing.T) {
		c := newTrial(t)
		c.remove(nil, 2, func() {
			_, err := c.user.CreateJob(c.Ctx(), attr.JobSpec{Name: "late", Pool: "trial"})
			if err == nil || c.user.SetPool(c.Ctx(), c.dir, c.pool) == nil {
				t.Error("a closed pool has got a user")
			}
		})
	})
	simnet.Run(t, "a group stops", func(t *testing.T) {
		c := newTrial(t)
		c.remove(rfs.ErrUnavailable, 1, func() { c.Stop(1) })
	})
}
