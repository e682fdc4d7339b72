package server

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/placement"
	"rfs/server/internal/heal"
	"rfs/server/internal/leader"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// foldStop is a transport that stops a fold at its first PREPARE to another target: before it is sent, or when it is answered.
type foldStop struct {
	transport.Transport
	answered bool
	once     sync.Once
	stopped  chan struct{} // closed when the fold has come to that PREPARE
	goOn     chan struct{}
}

func (f *foldStop) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := f.Transport.Dial(ctx, a)
	return &foldStopConn{c, f}, err
}

type foldStopConn struct {
	transport.Conn
	f *foldStop
}

func (c *foldStopConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if op != wire.OpPrepare {
		return c.Conn.Call(ctx, op, hdr, src, dst)
	}
	if !c.f.answered {
		c.f.stop(ctx)
	}
	rep, err := c.Conn.Call(ctx, op, hdr, src, dst)
	if c.f.answered {
		c.f.stop(ctx)
	}
	return rep, err
}

func (f *foldStop) stop(ctx context.Context) {
	f.once.Do(func() { close(f.stopped) })
	select {
	case <-f.goOn:
	case <-ctx.Done():
	}
}

// A TRIM passes while the leader folds old bytes and a write above the truncation together. The old bytes are gone, also from
// the parity, and the next fold succeeds.
func TestTrimDuringFold(t *testing.T) { synctest.Test(t, testTrimDuringFold) }

func testTrimDuringFold(t *testing.T) {
	for _, answered := range []bool{false, true} {
		for _, old := range []wire.Kind{wire.Full, wire.Partial} {
			c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 100, Idle: time.Hour} })
			rng := rand.New(rand.NewPCG(13, 14))
			if old == wire.Full {
				c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
			} else {
				c.partial(one, seg(1, 100, 9000), random(rng, 9000)).send().commit()
			}
			truncation := c.nextTag()
			model := c.model()
			c.partial(one, seg(0, 10, 5000), random(rng, 5000)).send().commit().apply(model)

			d := c.member(c.leader())
			c.stop(d)
			f := &foldStop{Transport: c.tr, answered: answered, stopped: make(chan struct{}), goOn: make(chan struct{})}
			c.opts.Transport = f
			c.start(d)
			c.synced()
			fold := func() error {
				return c.foldOn(d, one)
			}
			ended := make(chan error, 1)
			go func() { ended <- fold() }()
			<-f.stopped
			for i := range c.n() {
				c.trim(one, i, truncation)
			}
			close(f.goOn)
			if err := <-ended; !errors.Is(err, leader.ErrCannotFold) {
				t.Errorf("fold that a TRIM overtook: %v", err)
			}
			c.check(one, model)
			if err := fold(); err != nil {
				t.Errorf("the next fold: %v", err)
			}
			c.check(one, model)
		}
	}
}

// trim sends a TRIM to a position, and returns the stripes that the answer names.
func (c *cluster) trim(from stripe.Stripe, pos int, tag rfs.Tag) []uint32 {
	c.t.Helper()
	r := wire.TagRequest{Common: c.common(from, pos), Tag: tag}
	rep := c.call(r.Target, wire.OpTrim, wire.AppendTagRequest(nil, &r), nil, nil)
	folds, err := wire.TrimFolds(rep.Header)
	if rep.Status != wire.StatusOK || err != nil {
		c.t.Errorf("TRIM of position %d: %v, %v", pos, rep.Status, err)
	}
	return folds
}

// The leader folds old bytes and a write above a truncation together before the first TRIM. Each member names the stripe to the client,
// also again, until other bytes have replaced the fold.
func TestTrimAfterFold(t *testing.T) { synctest.Test(t, testTrimAfterFold) }

func testTrimAfterFold(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 100, Idle: time.Hour} })
	rng := rand.New(rand.NewPCG(15, 16))
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
	truncation := c.nextTag()
	c.partial(one, seg(0, 10, 5000), random(rng, 5000)).send().commit()
	leader := c.member(c.leader())
	if err := c.foldOn(leader, one); err != nil {
		t.Fatal(err)
	}
	check := func(want ...uint32) {
		t.Helper()
		for range 2 {
			for i := range c.n() {
				if got := c.trim(stripe.Stripe{Inode: one.Inode}, i, truncation); !slices.Equal(got, want) {
					t.Errorf("position %d names the stripes %v, want %v", i, got, want)
				}
			}
		}
	}
	check(one.Stripe)
	c.full(one, [][]byte{{1}, {2}}).send().commit()
	check()
}

// A truncation wrote zeros to the end of a stripe. They do not count as bytes of the file after a fold either: the size of a file whose writer died
// follows from the ends that the targets tell.
func TestAFoldEndsWhereTheFileWasTruncated(t *testing.T) {
	synctest.Test(t, testAFoldEndsWhereTheFileWasTruncated)
}

func testAFoldEndsWhereTheFileWasTruncated(t *testing.T) {
	const cut = 10000
	for _, written := range []uint32{cut - 5000, cut + 5000} { // the end of a later write
		c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 100, Idle: time.Hour} })
		rng := rand.New(rand.NewPCG(17, 18))
		model := c.model()
		c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
		zeros := []wire.Segment{{Shard: 0, Zero: true, Off: cut, Len: unit - cut}, {Shard: 1, Zero: true, Len: unit}}
		c.partial(one, zeros).send().commit().apply(model)
		c.partial(one, seg(0, written-100, 100), random(rng, 100)).send().commit().apply(model)
		leader := c.member(c.leader())
		if err := c.foldOn(leader, one); err != nil {
			t.Fatal(err)
		}
		c.check(one, model)
		end := int64(0)
		for i := range c.n() {
			for _, e := range c.inodes(c.member(i).id, wire.OpExtents, rfs.InodeRange{First: one.Inode, End: one.Inode + 1}).Ends {
				end = max(end, e.End-int64(one.Stripe)*2*unit)
			}
		}
		if want := int64(max(written, cut)); end != want {
			t.Errorf("the targets have bytes up to %d, want %d", end, want)
		}
	}
}

// With one parity shard, writes go on while its target is down. A data target then leads, which stores only the
// overlays of its own shard. The fold must keep the bytes that others have added to theirs.
func TestFoldWithoutParity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+1", 3, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 100, Idle: time.Hour} })
		rng, model, parity := rand.New(rand.NewPCG(1, 2)), c.model(), c.member(2)
		c.full(one, [][]byte{random(rng, 100), random(rng, 100)}).send().commit().apply(model)
		c.stop(parity)
		c.down(parity)
		for _, shard := range []uint8{1, 0, 1} { // the fold includes the first two
			off := uint32(len(bytes.TrimRight(model[shard], "\x00")))
			c.partial(one, seg(shard, off, 5000), random(rng, 5000)).send().commit().apply(model)
		}
		if err := c.foldOn(c.member(0), one); err != nil {
			t.Fatal(err)
		}
		c.check(one, model)
		c.start(parity)
		c.synced()
		c.check(one, model)
	})
}

// A member is down with a fold that includes an overlay. The others have lost both, and fold again.
func TestTwoFoldsNeverShareATag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+1", 3)
		c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version9) })
		c.spread()
		rng, model, away := rand.New(rand.NewPCG(1, 2)), c.model(), c.member(0)
		c.full(one, [][]byte{random(rng, 100), random(rng, 100)}).send().commit().apply(model)
		lost := c.partial(one, seg(0, 0, 50), random(rng, 50)).send().commit()
		c.partial(one, seg(1, 60, 10), random(rng, 10)).send().commit().apply(model)
		if err := c.foldOn(c.member(2), one); err != nil {
			t.Fatal(err)
		}
		c.stop(away)
		c.down(away)
		for pos := 1; pos < 3; pos++ {
			d, key := c.member(pos), c.common(one, pos).Key
			store := d.s.targets[d.id].store
			fold, err := store.Versions(key)
			if err := errors.Join(err, store.Drop(key, fold[0].Tag, chunkstore.Full), store.Drop(key, lost.tag, chunkstore.Partial)); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.foldOn(c.member(2), one); err != nil {
			t.Fatal(err)
		}
		c.start(away)
		c.synced()
		c.check(one, model)
	})
}

// job returns a Job of d for a stripe of the cluster's slot, under d's map.
func (c *cluster) job(d *daemon, x stripe.Stripe) heal.Job {
	m := d.s.Map()
	sl, _ := peer.Find(m, m.Pools[0].ID, c.slotIn)
	return d.s.healer.Job(sl, x)
}

// foldOn has d fold a stripe.
func (c *cluster) foldOn(d *daemon, x stripe.Stripe) error {
	return d.s.leader.Fold(c.t.Context(), &d.s.targets[d.id].chores, c.job(d, x), rfs.Tag{})
}

func (t *target) versions(key rfs.ShardKey) ([]stripe.Version, error) {
	return peer.Stored(t.store, key)
}
