package session

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// A client fetches the whole map once, and then differences, from whichever replica. A difference that is spoilt on
// the way costs it a whole map.
func TestMapsArriveAsDifferences(t *testing.T) { synctest.Test(t, testMapsArriveAsDifferences) }

func testMapsArriveAsDifferences(t *testing.T) {
	c := began(t, 3, nil)
	var whole, differences atomic.Int32
	var spoil atomic.Bool
	tap := metatest.Tap(c.Transport("reader"), func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			r, err := call(ctx, op, hdr, src, dst)
			rep := new(metapb.Response)
			if err != nil || r.Pushed > 0 || op != wire.OpMeta || proto.Unmarshal(r.Header, rep) != nil || rep.GetMap() == nil {
				return r, err
			}
			if rep.GetMap().GetFrom() == 0 {
				whole.Add(1)
				return r, err
			}
			differences.Add(1)
			if spoil.Load() {
				rep.GetMap().Data[len(rep.GetMap().GetData())-1]++
				r.Header, err = proto.Marshal(rep)
			}
			return r, err
		}
	})
	cl := metatest.Must[*Client](t)(NewClient(Config{Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: tap, Arena: c.Arena}))
	defer cl.Close(c.Ctx())
	news := make(chan *placement.Map, 100)
	metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "reader", attr.Events{MapChanged: func(m *placement.Map) { news <- m }}))
	m := <-news

	admin := c.client()
	follow := func() {
		t.Helper()
		for i := range 10 {
			metatest.OK(t, admin.RegisterTarget(c.Ctx(), m.Targets[i%6], false))
		}
		want := metatest.Must[*placement.Map](t)(c.client().RefreshMap(c.Ctx()))
		for m.Epoch < want.Epoch {
			m = <-news
		}
		if !bytes.Equal(codec.EncodeMap(m), codec.EncodeMap(want)) {
			t.Errorf("the client has\n%+v, want\n%+v", m, want)
		}
	}
	follow()
	if n := whole.Load(); n != 1 || differences.Load() == 0 {
		t.Errorf("the client has fetched %d whole maps and %d differences", n, differences.Load())
	}
	spoil.Store(true)
	follow()
	if whole.Load() < 2 {
		t.Error("the client has taken a spoilt difference")
	}
}
