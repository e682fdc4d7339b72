package server

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A pack is copied into a new one without the files that have gone.
func TestRepack(t *testing.T) { synctest.Test(t, testRepack) }

func testRepack(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(17, 18))
	data := [][]byte{random(rng, cell), random(rng, cell-100)}
	clear(data[1][len(data[1])-50:]) // zeros at the end, which a rebuilt shard lacks
	c.full(one, data).send()         // its client has sent no COMMIT yet
	all := append(append([]byte(nil), data[0]...), data[1]...)
	next := stripe.Stripe{Inode: one.Inode | 1<<47, Stripe: one.Stripe}
	parts := []wire.PackPart{{Off: 7, Len: 100}, {Off: cell - 3, Len: 5000}, {Off: 2*cell - 200, Len: 100}}
	want := make([]byte, 0, len(all))
	for _, p := range parts {
		want = append(want, all[p.Off:p.Off+p.Len]...)
	}
	ask := func(parts []wire.PackPart) wire.Status {
		r := wire.Repack{Common: c.common(one, c.leader()), Next: next.Inode, Parts: parts}
		return c.call(r.Target, wire.OpRepack, wire.AppendRepack(nil, &r), nil, nil).Status
	}
	if st := ask([]wire.PackPart{parts[1], parts[0]}); st == wire.StatusOK {
		t.Error("parts in the wrong order are taken")
	}
	if st := ask(parts); st != wire.StatusOK {
		t.Fatalf("REPACK: %v", st)
	}
	model := c.model()
	copy(model[0], want)
	c.check(next, model)
}
