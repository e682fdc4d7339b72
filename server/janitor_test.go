package server

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/placement"
	"rfs/server/internal/leader"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// newFoldingCluster returns a cluster with the default policy for folds, and the model of its full stripe one.
func newFoldingCluster(t *testing.T) (*cluster, [][]byte) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{} })
	c.letMembersAskForFolds()
	rng, model := rand.New(rand.NewPCG(1, 2)), c.model()
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	return c, model
}

func (c *cluster) letMembersAskForFolds() {
	c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version8) })
	c.spread()
}

// overlay writes n overlays to a shard of the stripe one. Eight take a third of the space of a stripe of ec:2+2.
func (c *cluster) overlay(model [][]byte, shard uint8, n int) {
	for i := range n {
		c.partial(one, seg(shard, uint32(i), 1), []byte{byte(c.tags)}).send().commit().apply(model)
	}
}

// wantFolds checks after a while how many folds the slot's leader has made, and that no janitor remembers a stripe.
func (c *cluster) wantFolds(after time.Duration, want int64) {
	c.t.Helper()
	time.Sleep(after)
	if got := c.member(c.leader()).s.Stats().Folds; got != want {
		c.t.Errorf("%d folds, want %d", got, want)
	}
	for _, d := range c.daemons {
		if n := d.s.Stats().Backlog; n > 0 {
			c.t.Errorf("%s has a backlog of %d stripes", d.node.Name, n)
		}
	}
}

func TestOverlaysStayUntilAFoldPays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, model := newFoldingCluster(t)
		c.overlay(model, 0, 7)
		c.wantFolds(time.Minute, 0)
		c.check(one, model)
		c.overlay(model, 1, 1)
		c.wantFolds(time.Minute, 1)
		c.partial(one, []wire.Segment{{Shard: 1, Zero: true, Off: unit / 2, Len: unit / 2}}).send().commit().apply(model)
		c.wantFolds(time.Minute, 2)
		c.check(one, model)
	})
}

// A fold waits for the throttle, but the fold of a busy stripe does not wait behind it.
func TestFoldsAreThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+2", 4, neverFold)
		d, model := c.member(c.leader()), c.model()
		j := leader.NewJanitor(d.s.leader, d.s.healer, &d.s.targets[d.id].chores, leader.JanitorOptions{
			ResolveAfter: time.Hour, Usage: d.s.targets[d.id].space.usage.Load,
			BeginTask: func() (func(), error) { <-d.s.ctx.Done(); return nil, d.s.ctx.Err() },
		})
		d.s.wg.Go(j.Run)
		p := wire.Prepare{Common: c.common(one, c.leader())}
		p.Flags = wire.FlagPartial
		for folds, overlays := range []int{6, 101} {
			c.overlay(model, 0, overlays)
			for range overlays {
				j.Prepared(&p, 1)
			}
			if time.Sleep(time.Minute); d.s.Stats().Folds != int64(folds) {
				t.Errorf("%d folds after %d overlays", d.s.Stats().Folds, overlays)
			}
		}
		c.check(one, model)
	})
}

// A target that runs full gets the space of old overlays back, whether it leads their slot or not.
func TestAFullTargetHasOverlaysFolded(t *testing.T) {
	for _, pos := range []int{0, 2} {
		synctest.Test(t, func(t *testing.T) {
			c, model := newFoldingCluster(t)
			c.overlay(model, 0, 2)
			c.wantFolds(time.Minute, 0)
			d := c.member(pos)
			u, err := d.s.targets[d.id].store.Stat()
			if err != nil {
				t.Fatal(err)
			}
			u.Free = u.Capacity / 25
			d.s.targets[d.id].space.usage.Store(&u)
			c.wantFolds(time.Minute, 1)
			c.check(one, model)
		})
	}
}

// A fold that was due when the leader stopped is made within a day, although the leader lists nothing at its start.
func TestAFoldOutlastsARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(24*time.Hour - 2*time.Minute) // a bubble begins at midnight, which is the hour of the first slot
		c, model := newFoldingCluster(t)
		// Other shards come first, so that the sweep needs more than one task.
		d := c.member(c.leader())
		for i := range uint32(1100) {
			key, v := rfs.ShardKey{Inode: one.Inode - 1, Stripe: i, Shard: uint8(c.leader())}, chunkstore.Version{Tag: c.nextTag(), Kind: chunkstore.Full, State: chunkstore.Complete}
			if err := d.s.targets[d.id].store.Put(key, v, nil, nil); err != nil {
				t.Fatal(err)
			}
		}
		c.overlay(model, 0, 8)
		c.stop(d)
		c.start(d)
		c.wantFolds(time.Minute, 0)
		c.wantFolds(2*time.Minute, 1)
		c.check(one, model)
	})
}

// A target that starts finds the version that a dead writer has left on it.
func TestJanitorSettlesAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.ResolveAfter = time.Minute })
		c.partial(one, seg(0, 0, 1), []byte{1}).prepare(0)
		c.stop(c.member(0))
		c.start(c.member(0))
		c.untilSettled(0, 1)
	})
}

// The visits after the shorter of the two delays do not put the longer one off.
func TestJanitorKeepsBothDelays(t *testing.T) {
	for _, idle := range []time.Duration{time.Second, 9 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.ResolveAfter, o.Fold.Idle = 3*time.Second, idle })
			c.partial(one, seg(0, 0, 1), []byte{1}).prepare(0)
			c.untilSettled(0, 1)
			c.partial(one, seg(1, 0, 1), []byte{2}).send().commit()
			c.until("the stripe is folded", func() bool { return c.member(2).s.Stats().Folds > 0 })
		})
	}
}

// While the only parity target is down, a data target leads. It folds the overlays of other shards, too, and also if
// it has no part of the base.
func TestOverlaysOfAllShardsAreFoldedWithoutParity(t *testing.T) {
	for _, first := range [][]byte{{1, 2, 3}, nil} {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCluster(t, "ec:2+1", 3, func(o *Options) { o.Fold.Overlays = 4 })
			c.letMembersAskForFolds()
			model, parity := c.model(), c.member(2)
			c.full(one, [][]byte{first, []byte("longer than the overlays")}).send().commit().apply(model)
			c.stop(parity)
			c.down(parity)
			c.overlay(model, 1, 5)
			c.until("the stripe is folded", func() bool { return c.member(0).s.Stats().Folds > 0 })
			c.check(one, model)
			c.start(parity)
			c.synced()
			c.check(one, model)
		})
	}
}
