package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// A leader that is cut off answers queries for a while under its lease, but none after another leads.
func TestALeaseEndsBeforeTheNextLeader(t *testing.T) {
	synctest.Test(t, testALeaseEndsBeforeTheNextLeader)
}

func testALeaseEndsBeforeTheNextLeader(t *testing.T) {
	var cut atomic.Value
	cut.Store("")
	c := began(t, 3, func(o *Options) { // calls from and to the address in cut are lost
		o.Transport = metatest.Tap(o.Transport, func(to transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				if at := cut.Load(); at == o.Addr.Address || at == to.Address {
					return transport.Reply{}, errors.New("cut off")
				}
				return call(ctx, op, hdr, src, dst)
			}
		})
	})
	cl := c.session(attr.Events{})
	old := c.Replicas[c.Leader()]
	metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), rfs.RootInode))
	if !old.R.group.HasLease() {
		t.Error("a confirmed query left no lease")
	}
	cut.Store(old.Addr.Address)
	next := func() *server {
		for _, s := range c.Replicas {
			if s != old && s.R.lead.Load() != nil {
				return s
			}
		}
		return nil
	}
	c.Eventually("next leader", func() bool { return next() != nil })
	if old.R.group.HasLease() {
		t.Error("another leads, and the lease still holds")
	}
	ctx, cancel := context.WithCancel(c.Ctx())
	cancel()
	if old.R.group.ConfirmRead(ctx) == nil {
		t.Error("a leader that was replaced confirms a read")
	}
	cut.Store("")
	metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0))
}
