package replica

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// sieve returns a transport between replicas that keeps back some of their messages, without an error.
func sieve(t transport.Transport, keeps func(*raftpb.Message) bool) transport.Transport {
	pass := func(msgs [][]byte) (out [][]byte) {
		for _, b := range msgs {
			m := new(raftpb.Message)
			if proto.Unmarshal(b, m) != nil || !keeps(m) {
				out = append(out, b)
			}
		}
		return out
	}
	return metatest.Tap(t, func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			if op != wire.OpRaft || len(hdr) == 0 {
				return call(ctx, op, hdr, src, dst)
			}
			batch, rep := new(metapb.RaftBatch), new(metapb.Response)
			if err := proto.Unmarshal(hdr, batch); err != nil {
				return transport.Reply{}, err
			}
			batch.Messages = pass(batch.GetMessages())
			hdr, err := proto.Marshal(batch)
			if err != nil {
				return transport.Reply{}, err
			}
			r, err := call(ctx, op, hdr, src, dst)
			if err != nil || proto.Unmarshal(r.Header, rep) != nil {
				return r, err
			}
			rep.Messages = pass(rep.GetMessages())
			r.Header, err = proto.Marshal(rep)
			return r, err
		}
	})
}

// With one replica of three away, a command is committed although the other's answer to its entry is lost, and
// although nobody proposes another.
func TestAnAnswerIsLostWithAReplicaAway(t *testing.T) {
	synctest.Test(t, testAnAnswerIsLostWithAReplicaAway)
}

func testAnAnswerIsLostWithAReplicaAway(t *testing.T) {
	var lose atomic.Int32
	c := began(t, 3, func(o *Options) {
		o.Transport = sieve(o.Transport, func(m *raftpb.Message) bool {
			return m.GetType() == raftpb.MsgAppResp && lose.Add(-1) >= 0
		})
	})
	c.sync = true
	cl := c.session(attr.Events{})
	c.Stop((c.Leader() + 1) % 3)
	c.mkdir(cl, "before")
	for i := range 3 {
		lose.Store(1)
		c.mkdir(cl, fmt.Sprint("d", i))
		if lose.Load() > 0 {
			t.Fatal("no answer was lost")
		}
	}
}
