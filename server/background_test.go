package server

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
)

// A stripe that is synced again and again is still there for others.
func TestOthersGetTheStripe(t *testing.T) { synctest.Test(t, testOthersGetTheStripe) }

func testOthersGetTheStripe(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version2) })
	c.spread()
	c.full(one, [][]byte{{1}, {2}}).send().commit()
	d := c.member(c.leader())
	ctx, stop := context.WithCancel(t.Context())
	var syncs sync.WaitGroup
	defer syncs.Wait()
	defer stop()
	for range 3 {
		syncs.Go(func() {
			for ctx.Err() == nil {
				j := c.job(d, one)
				j.InBackground(d.id)
				if _, err := d.s.leader.Resolve(ctx, j, rfs.Tag{}); err != nil && ctx.Err() == nil {
					t.Error(err)
				}
			}
		})
	}
	for range 100 {
		if _, err := d.s.leader.Resolve(c.ctx(), c.job(d, one), rfs.Tag{}); err != nil {
			t.Fatal(err)
		}
	}
}

// A target whose clients need all of its disk still gets its lost shards back.
func TestRebuildOfBusyTargets(t *testing.T) { synctest.Test(t, testRebuildOfBusyTargets) }

func testRebuildOfBusyTargets(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version2) })
	c.spread()
	rng := rand.New(rand.NewPCG(51, 52))
	models := map[stripe.Stripe][][]byte{}
	d := c.member(0)
	c.stop(d)
	c.down(d)
	for i := range uint32(5) {
		x := stripe.Stripe{Inode: 8, Stripe: i}
		models[x] = c.model()
		c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(models[x])
	}
	for _, d := range c.daemons {
		if d.s == nil {
			continue
		}
		x := &d.s.targets[d.id].traffic
		x.mu.Lock()
		x.throttle.window = minWindow
		x.mu.Unlock()
	}
	c.feignClients()
	c.start(d)
	c.synced()
	for x, model := range models {
		c.check(x, model)
	}
}
