package server

import (
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/transport"
	"rfs/transport/wire"
)

// gathered is a client's part of a stripe that the slot's leader writes.
type gathered struct {
	c    *cluster
	r    wire.Gather
	segs []wire.Segment
	b    []byte
}

// partOf returns the part of a client: each second cell of the stripe, from a first one on.
func (c *cluster) partOf(session rfs.SessionID, first int, data [][]byte) *gathered {
	c.session = session
	g := &gathered{c: c, r: wire.Gather{Common: c.common(one, c.leader()), Tag: c.nextTag()}}
	for at := first * cell; at < len(data)*unit; at += 2 * cell {
		s := wire.Segment{Shard: uint8(at / unit), Off: uint32(at % unit), Len: cell}
		g.segs = append(g.segs, s)
		g.b = append(g.b, data[s.Shard][s.Off:s.End()]...)
	}
	return g
}

func (g *gathered) send(src transport.Buf) transport.Reply {
	return g.c.call(g.r.Target, wire.OpGather, wire.AppendGather(nil, &g.r, g.segs), src, nil)
}

// write sends the part with all others, and returns the status of the first request that fails, or the version's tag.
func (g *gathered) write() (rfs.Tag, wire.Status) {
	if rep := g.send(nil); rep.Status != wire.StatusOK {
		return rfs.Tag{}, rep.Status
	}
	for _, b := range [][]byte{g.b[:cell+100], g.b[cell+100:]} {
		buf := g.c.buf(b)
		rep := g.send(peer.Prefix(buf, len(b)))
		if buf.Release(); rep.Status != wire.StatusOK {
			return rfs.Tag{}, rep.Status
		}
	}
	rep := g.send(nil)
	if rep.Status != wire.StatusOK {
		return rfs.Tag{}, rep.Status
	}
	r, err := wire.DecodeGatherReply(rep.Header)
	if err != nil {
		g.c.t.Error(err)
	}
	return r.Tag, rep.Status
}

// together has clients write their parts at once.
func together(parts ...*gathered) (tags []rfs.Tag, st []wire.Status) {
	tags, st = make([]rfs.Tag, len(parts)), make([]wire.Status, len(parts))
	var wg sync.WaitGroup
	for i, g := range parts {
		wg.Go(func() { tags[i], st[i] = g.write() })
	}
	wg.Wait()
	return tags, st
}

// Two clients have a half of a stripe each. The leader writes it whole.
func TestGather(t *testing.T) { synctest.Test(t, testGather) }

func testGather(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(21, 22))
	data := [][]byte{random(rng, unit), random(rng, unit)}
	a, b := c.partOf(8, 0, data), c.partOf(9, 1, data)
	tags, st := together(a, b)
	for i := range tags {
		if st[i] != wire.StatusOK || tags[i] != a.r.Tag {
			t.Fatalf("client %d: %v, tag %v, want the lower one, %v", i, st[i], tags[i], a.r.Tag)
		}
	}
	c.check(one, data)

	// Later writes lie above it.
	over := random(rng, 100)
	c.partial(one, seg(0, 5, 100), over).send()
	copy(data[0][5:], over)
	c.check(one, data)

	// An overlay, which has a part of the stripe, ends the wait for that part.
	tags, st = together(c.partOf(8, 0, data))
	if st[0] != wire.StatusWouldBlock {
		t.Errorf("behind an overlay: %v, %v", tags[0], st[0])
	}
}

// A stripe that has bytes of a client whose session has ended is not written.
func TestGatherForADeadClient(t *testing.T) { synctest.Test(t, testGatherForADeadClient) }

func testGatherForADeadClient(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(23, 24))
	data := [][]byte{random(rng, unit), random(rng, unit)}
	c.member(0).s.endSessions([]rfs.SessionID{9}) // the leader has not heard yet
	_, st := together(c.partOf(8, 0, data), c.partOf(9, 1, data))
	for i := range st {
		if st[i] != wire.StatusUnavailable {
			t.Errorf("client %d: %v", i, st[i])
		}
	}
	c.check(one, c.model())
}
