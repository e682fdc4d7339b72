package replica

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// A writer answers its recall while a pending open is on its way again. The opener gets the size that the writer has
// reported.
func TestARepeatedOpenHasTheNewSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := began(t, 1, nil)
		pending := make(chan struct{})
		var writer *session.Client
		writer = c.session(attr.Events{Recall: func(r attr.Recall) {
			<-pending
			_, err := writer.Commit(c.Ctx(), r.Inode, attr.CommitSpec{Size: 4711, Mtime: 1})
			metatest.OK(t, err)
		}})
		f := metatest.Must[attr.OpenResult](t)(writer.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite}))
		opener := c.clientBy(metatest.Tap(c.Transport("opener"), func(_ transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				sent := time.Now()
				rep, err := call(ctx, op, hdr, src, dst)
				if op == wire.OpMeta && time.Since(sent) >= pendingAfter {
					close(pending)
					time.Sleep(pendingAfter / 10)
				}
				return rep, err
			}
		}))
		metatest.Must[rfs.SessionID](t)(opener.OpenSession(c.Ctx(), "opener", attr.Events{}))
		got := metatest.Must[attr.OpenResult](t)(opener.Open(c.Ctx(), f.Attr.Inode, attr.OpenRead))
		if got.Attr.Size != 4711 {
			t.Errorf("the opener sees %d bytes of 4711", got.Attr.Size)
		}
	})
}
