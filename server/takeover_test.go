package server

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/server/stripe"
)

// Writes go on while the metadata service gathers the reports of positions that move. What they leave is on the new member.
func TestWritesDoNotWaitForTheReportOfAMove(t *testing.T) {
	synctest.Test(t, testWritesDoNotWaitForTheReportOfAMove)
}

func testWritesDoNotWaitForTheReportOfAMove(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 5)
	rng := rand.New(rand.NewPCG(51, 52))
	x := stripe.Stripe{Inode: 6, Stripe: 1}
	model := c.model()
	c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	old := c.member(0)
	c.meta.synced = make(chan chan struct{})
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.StartDrain(m, old.id) })
	c.spread()
	said := <-c.meta.synced // the new member has all data, and has reported that
	for range 3 {
		c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	}
	close(said)
	go func() {
		for said := range c.meta.synced {
			close(said)
		}
	}()
	defer close(c.meta.synced)
	c.synced()
	if c.slot().Names(old.id) {
		t.Fatal("the slot still names the drained target")
	}
	c.check(x, model)
}
