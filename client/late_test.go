package client_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"rfs/client"
	"rfs/internal/simnet"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// lateLegs holds the PREPAREs of some shards back until a slot's leader has answered a RESOLVE.
type lateLegs struct {
	late     func(shard uint8) bool
	on       atomic.Bool
	taken    chan struct{} // one for each PREPARE that was answered since
	resolved chan struct{}
	once     sync.Once
}

func (l *lateLegs) release() { l.once.Do(func() { close(l.resolved) }) }

func (l *lateLegs) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if h, err := wire.DecodeCommon(hdr); err == nil && op == wire.OpPrepare && l.on.Load() && l.late(h.Key.Shard) {
		select {
		case <-l.resolved:
		case <-ctx.Done():
			return transport.Reply{}, ctx.Err()
		}
	}
	rep, err := send(ctx, op, hdr, src, dst)
	switch {
	case op == wire.OpPrepare && l.on.Load():
		l.taken <- struct{}{}
	case op == wire.OpResolve && err == nil:
		l.release()
	}
	return rep, err
}

// A read meets a write of its own client that is under way, and has the leader decide. Whether that completes the
// write or takes it back, no byte of it is lost.
func TestReadDecidesAWriteUnderWay(t *testing.T) {
	for _, x := range []struct {
		name  string
		late  func(shard uint8) bool
		early int  // PREPAREs that are not
		back  bool // the write gets another tag
	}{
		{"completed", func(shard uint8) bool { return shard == 1 }, 3, false},
		{"taken back", func(shard uint8) bool { return shard > 0 }, 1, true},
	} {
		simnet.Run(t, x.name, func(t *testing.T) {
			d := newCluster(t)
			l := &lateLegs{late: x.late, taken: make(chan struct{}, 100), resolved: make(chan struct{})}
			fs := newClientWith(t, d, client.Config{Transport: &tap{call: l.call}})
			f := createFile(t, fs, "/late "+x.name)
			want := pattern(1, 4*unit)
			writeAt(t, f, want, 0)
			mustSync(t, f)
			l.on.Store(true)
			p := pattern(2, 20_000) // of shards 0 and 1
			writeAt(t, f, p, 1000)
			copy(want[1000:], p)
			written := make(chan error)
			go func() { written <- f.Sync(t.Context()) }()
			for range x.early {
				awaitBefore(t, l.taken, written)
			}
			compare(t, f, want, 4*unit)
			l.release() // the leader may have looked by itself before the read asked it
			if err := <-written; err != nil {
				t.Fatal(err)
			}
			if n := fs.Stats().Retags; n > 0 != x.back {
				t.Errorf("%d new tags", n)
			}
			compare(t, f, want, 4*unit)
			g, err := newClient(t, d).OpenPath(t.Context(), "/late "+x.name, client.OpenRead)
			if err != nil {
				t.Fatal(err)
			}
			defer g.Close(context.Background())
			compare(t, g, want, 4*unit)
		})
	}
}
