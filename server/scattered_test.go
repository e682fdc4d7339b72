package server

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// foldNow has the leader fold the stripe.
func (c *cluster) foldNow(x stripe.Stripe) {
	c.t.Helper()
	leader := c.member(c.leader())
	if err := c.foldOn(leader, x); err != nil {
		c.t.Fatal(err)
	}
}

func neverFold(o *Options) {
	o.Fold = stripe.FoldPolicy{Overlays: 1 << 20, Bytes: 1 << 40, Idle: time.Hour}
}

// An overlay with a mask reaches a member that was away, and its fold has the right bytes and parity.
func TestMaskIsSyncedAndFolded(t *testing.T) { synctest.Test(t, testMaskIsSyncedAndFolded) }

func testMaskIsSyncedAndFolded(t *testing.T) {
	c := newTestCluster(t, "ec:3+2", 5, neverFold)
	rng := rand.New(rand.NewPCG(1, 2))
	model := c.model()
	c.full(one, [][]byte{random(rng, unit), random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	away := c.member(1)
	c.stop(away)
	c.down(away)
	g := wire.Segment{Shard: 1, Off: 4000, Len: 200}
	b := random(rng, 200)
	c.partial(one, []wire.Segment{g, rfs.MaskOf(g)}, b, bytes.Repeat([]byte{0x81}, 25)).send().commit()
	for i := 0; i < len(b); i += 8 {
		model[1][4000+i], model[1][4007+i] = b[i], b[i+7]
	}
	c.check(one, model)
	c.start(away)
	c.synced()
	c.check(one, model)
	c.foldNow(one)
	c.check(one, model)
}

// A stripe can be synced and folded though its versions fit neither the first QUERY nor the first LIST.
func TestLongListsOfVersions(t *testing.T) { synctest.Test(t, testLongListsOfVersions) }

func testLongListsOfVersions(t *testing.T) {
	c := newTestCluster(t, "ec:3+2", 5, neverFold)
	rng := rand.New(rand.NewPCG(3, 4))
	model := c.model()
	away := c.member(0)
	for v := range uint32(peer.ListBytes/(200*wire.SegmentSize) + 1) {
		if v == 50 {
			c.stop(away)
			c.down(away)
		}
		var segs []wire.Segment
		var payload [][]byte
		for i := range uint32(200) {
			segs, payload = append(segs, wire.Segment{Off: 64*i + v, Len: 1}), append(payload, random(rng, 1))
		}
		c.partial(one, segs, payload...).send().commit().apply(model)
	}
	c.start(away)
	c.synced()
	c.foldNow(one)
	c.check(one, model)
}

// While the leader does not get to fold a stripe, it takes a limited number of overlays. Then the writer goes on.
func TestWritersWaitForFolds(t *testing.T) { synctest.Test(t, testWritersWaitForFolds) }

func testWritersWaitForFolds(t *testing.T) {
	heavy := make(chan struct{}, 1)
	heavy <- struct{}{} // no fold can begin
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold.Overlays, o.Heavy = 5, heavy })
	model := c.model()
	for n := range 100 {
		w := c.partial(one, seg(0, uint32(n), 1), []byte{1})
		if w.prepare(c.leader()).Status == wire.StatusUnavailable {
			<-heavy
			c.until("the overlay is taken", func() bool { return w.prepare(c.leader()).Status == wire.StatusOK })
			w.send().commit().apply(model)
			if got := c.read(one, 0); !bytes.Equal(got, model[0]) {
				t.Errorf("the shard differs at %d", differ(got, model[0]))
			}
			return
		}
		w.send().commit().apply(model)
	}
	t.Error("the leader took 100 overlays without a fold")
}
