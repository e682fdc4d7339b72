package rdma

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"rfs/internal/base/invariants"
	"rfs/transport"
	"rfs/transport/wire"
)

// mover is a handler that pulls payload into, or pushes it from, buffers of its own.
type mover struct {
	pool chan transport.Buf
	lost atomic.Int64 // replies that were not sent
}

func newMover(t testing.TB, w *world, n, size int) *mover {
	m := &mover{pool: make(chan transport.Buf, n)}
	for range n {
		m.pool <- get(t, w, size)
	}
	return m
}

func get(t testing.TB, w *world, n int) transport.Buf {
	t.Helper()
	b, err := w.mem.Get(t.Context(), n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Release)
	return b
}

func (m *mover) serve(ctx context.Context, r transport.Request) {
	b := <-m.pool
	defer func() { m.pool <- b }()
	if r.Pull(ctx, b, 0, r.PayloadLen()) != nil {
		_ = r.Reply(wire.StatusIO, nil, nil, 0)
		return
	}
	if r.Reply(wire.StatusOK, nil, b, r.CapLen()) != nil {
		m.lost.Add(1)
	}
}

// At depth 32 an operation costs each end at most 2 calls of libibverbs, and no allocation.
func TestCostOfAnOperation(t *testing.T) {
	for name, open := range map[string]func(testing.TB) *world{"fake": fakeWorld, "device": deviceWorld} {
		t.Run(name, func(t *testing.T) { testCost(t, open(t)) })
	}
}

func testCost(t *testing.T, w *world) {
	const depth, size, each = 32, 8 << 10, 50
	near, far := w.fabric(t), w.fabric(t)
	cfg := w.config(near)
	cfg.OwnCRC = func(wire.Op) bool { return true }
	client := mustNew(t, cfg)
	cfg.Fabric = far
	l, addr := w.listen(t)
	m := newMover(t, w, depth, size)
	serve(t, mustNew(t, cfg), l, m.serve)
	c := dial(t, client, addr)
	if c.Carrier() != "rdma" {
		t.Fatalf("carried by %q: %s", c.Carrier(), c.Why())
	}
	bufs := make([]transport.Buf, depth)
	for i := range bufs {
		bufs[i] = get(t, w, size)
	}
	for name, ends := range map[string]func(b transport.Buf) (src, dst transport.Buf){
		"write": func(b transport.Buf) (src, dst transport.Buf) { return b, nil },
		"read":  func(b transport.Buf) (src, dst transport.Buf) { return nil, b },
	} {
		round := func(n int) {
			var wg sync.WaitGroup
			for _, b := range bufs {
				wg.Go(func() {
					src, dst := ends(b)
					for range n {
						if r, err := c.Call(t.Context(), wire.OpTest, nil, src, dst); err != nil || r.Status != wire.StatusOK {
							t.Errorf("%+v, %v", r, err)
							return
						}
					}
				})
			}
			wg.Wait()
		}
		round(each) // buffers, workers, timers are made
		for end, f := range map[string]*Fabric{"client": near, "server": far} {
			before := f.Stats().Calls
			round(each)
			if got := float64(f.Stats().Calls-before) / (depth * each); got > 2 {
				t.Errorf("%s, %s: %.2f calls of libibverbs an operation, at most 2", name, end, got)
			} else {
				t.Logf("%s, %s: %.2f calls of libibverbs an operation", name, end, got)
			}
		}
		if invariants.Enabled {
			continue // the race detector allocates
		}
		if got := testing.AllocsPerRun(2, func() { round(each) }) / (depth * each); got > 0.5 {
			t.Errorf("%s: %.2f allocations an operation", name, got)
		}
	}
	if n := m.lost.Load(); n > 0 {
		t.Errorf("%d replies count as not sent, though every client had its own", n)
	}
}
