package replica

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// Targets whose hosts refuse connections are down after a quarter of their lease, as long as the others suffice for
// writes. All others keep their lease.
func TestKilledDaemonsLoseTheirLease(t *testing.T) {
	for name, c := range map[string]struct{ killed, mute, down int }{
		"one is killed":       {killed: 1, down: 1},
		"one does not answer": {mute: 1},
		"all are killed":      {killed: 6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testKilledDaemons(t, c.killed, c.mute, c.down) })
		})
	}
}

func testKilledDaemons(t *testing.T, killed, mute, down int) {
	c := newCluster(t, 1, nil)
	cl, ctx := c.client(), c.Ctx()
	metatest.Must[rfs.UUID](t)(cl.ClusterInit(ctx))
	for i := range 6 {
		node := placement.Node{ID: rfs.NewUUID(), Name: fmt.Sprint("n", i)}
		if node.Addr = c.Addr(node.Name); i < mute {
			defer c.Listen(node.Addr).Close() // a host that is up, and never answers
		}
		metatest.OK(t, cl.RegisterNode(ctx, node))
		metatest.OK(t, cl.RegisterTarget(ctx, placement.Target{ID: rfs.UUID{1, byte(i)}, Node: node.ID, Name: "t", Capacity: 1 << 40}, true))
	}
	metatest.Must[rfs.PoolID](t)(cl.CreatePool(ctx, attr.PoolSpec{Name: "p", Scheme: placement.Scheme{K: 4, M: 2}, Slots: 16}))
	r := c.Replicas[0].R
	downAfter := func(d time.Duration) (n int) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(productionLease / 60) {
			for i := killed + mute; i < 6; i++ { // nothing listens at their addresses either
				r.lead.Load().keeper.Targets.Heard(rfs.UUID{1, byte(i)}, 1<<40, 0)
			}
		}
		for i := range 6 {
			if !r.st.Map().IsUp(rfs.UUID{1, byte(i)}) {
				n++
			}
		}
		return n
	}
	if n := downAfter(productionLease / 6); n > 0 {
		t.Fatalf("%d targets are down before a heartbeat was due", n)
	}
	if n := downAfter(productionLease / 6); n != down {
		t.Fatalf("%d targets are down after a third of the lease, want %d", n, down)
	}
	if n := downAfter(productionLease / 2); n != down {
		t.Fatalf("%d targets are down before the lease ends, want %d", n, down)
	}
	if n := downAfter(productionLease / 2); n != killed+mute {
		t.Fatalf("%d targets are down after the lease, want %d", n, killed+mute)
	}
}
