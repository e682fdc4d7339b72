package session

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// Hundreds of programs that wait for a lock leave room for the client's other requests, and all get it.
func TestManyWaitForALock(t *testing.T) { synctest.Test(t, testManyWaitForALock) }

func testManyWaitForALock(t *testing.T) {
	const waiters = 300
	c := began(t, 1, nil)
	holder := c.session(attr.Events{})
	var at, sent atomic.Int64
	tap := func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if req := new(metapb.Request); op == wire.OpMeta && proto.Unmarshal(hdr, req) == nil && req.GetWait() != nil {
				defer at.Add(-1)
				if sent.Add(1); at.Add(1) == remote.MaxLockWaits+1 {
					t.Error("too many waits are at the service")
				}
			}
			return call(ctx, op, hdr, src, dst)
		}
	}
	cl := c.client(func(cfg *Config) { cfg.Transport = metatest.Tap(cfg.Transport, tap) })
	ctx := c.Ctx()
	metatest.Must[rfs.SessionID](t)(cl.OpenSession(ctx, "waiters", attr.Events{}))
	ino := metatest.Must[attr.OpenResult](t)(holder.Create(ctx, rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	metatest.Must[attr.OpenResult](t)(cl.Open(ctx, ino, attr.OpenRead))
	metatest.OK(t, holder.Lock(ctx, ino, attr.LockSpec{Type: attr.WriteLock, End: 9}, false))
	var all sync.WaitGroup
	for owner := range uint64(waiters) {
		all.Go(func() {
			if err := cl.Lock(ctx, ino, attr.LockSpec{Owner: owner, Type: attr.ReadLock, End: 9}, true); err != nil {
				t.Error(err)
			}
		})
	}
	c.Eventually("they wait", func() bool { return sent.Load() >= waiters })
	metatest.OK(t, holder.Lock(ctx, ino, attr.LockSpec{Type: attr.Unlock, End: 9}, false))
	all.Wait()
}

// Hundreds of programs that wait for a change leave room for other requests, too.
func TestManyWaitForAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var at atomic.Int64
		tap := func(_ transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				if req := new(metapb.Request); op == wire.OpMeta && proto.Unmarshal(hdr, req) == nil && req.GetQuery().GetSubtree() != nil {
					at.Add(1)
					<-ctx.Done() // as if nothing changed
				}
				return call(ctx, op, hdr, src, dst)
			}
		}
		c := began(t, 1, nil)
		cl := c.client(func(cfg *Config) { cfg.Transport = metatest.Tap(cfg.Transport, tap) })
		metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "waiters", attr.Events{}))
		ctx, kill := context.WithCancel(c.Ctx())
		var all sync.WaitGroup
		defer all.Wait()
		defer kill()
		for range 300 {
			all.Go(func() {
				_, _ = cl.AskSubtree(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ReadStream{ReadStream: &metapb.ReadStream{}}})
			})
		}
		if synctest.Wait(); at.Load() != remote.MaxLockWaits {
			t.Errorf("%d waits are at the service", at.Load())
		}
	})
}
