package replica

import (
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// A replica that does not lead gives clients a first map, and the difference to a map of which they have heard. It
// does not answer clients that want the newest map, or that are of release 0.1: these would take it for the leader.
func TestAnyReplicaGivesMaps(t *testing.T) { synctest.Test(t, testAnyReplicaGivesMaps) }

func testAnyReplicaGivesMaps(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.client()
	old := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	metatest.OK(t, cl.RegisterTarget(c.Ctx(), old.Targets[0], false))
	now := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	follower := c.Replicas[(c.Leader()+1)%3]
	c.Eventually("the map on the follower", func() bool { return follower.R.st.Map().Epoch == now.Epoch })
	conn := metatest.Must[transport.Conn](t)(c.Transport("reader").Dial(c.Ctx(), follower.Addr))
	defer conn.Close()
	have, want := uint32(old.Epoch), uint32(now.Epoch)
	for _, x := range []struct {
		what    string
		version placement.Version
		q       *metapb.GetMap
		st      wire.Status
	}{
		{"a map that is known to exist", placement.Newest, &metapb.GetMap{Have: have, Min: want}, wire.StatusOK},
		{"a map that the follower does not have", placement.Newest, &metapb.GetMap{Have: have, Min: want + 1}, wire.StatusNotLeader},
		{"the newest map", placement.Newest, &metapb.GetMap{Have: have}, wire.StatusNotLeader},
		{"a first map", placement.Newest, &metapb.GetMap{Min: 1}, wire.StatusOK},
		{"a first map for a client of the first release", 0, &metapb.GetMap{Min: 1}, wire.StatusNotLeader},
	} {
		rep := new(metapb.Response)
		req := &metapb.Request{Kind: &metapb.Request_Query{Query: &metapb.Query{Op: &metapb.Query_GetMap{GetMap: x.q}}}, Version: uint32(x.version)}
		st, err := metapb.Exchange(c.Ctx(), conn, c.Arena, wire.OpMeta, req, rep, codec.MapChunk)
		if err != nil || st != x.st {
			t.Errorf("%s: %v, %v; want %v", x.what, st, err, x.st)
		}
		if st != wire.StatusOK {
			continue
		}
		var m *placement.Map
		if x.q.GetHave() > 0 {
			m, err = codec.Advance(old, rep.GetMap().GetData())
		} else {
			m, err = codec.DecodeMap(rep.GetMap().GetData())
		}
		if err != nil || m.Epoch != now.Epoch || rep.GetMap().GetFrom() != x.q.GetHave() {
			t.Errorf("%s: the answer is from epoch %d, and makes %+v: %v", x.what, rep.GetMap().GetFrom(), m, err)
		}
	}
}
