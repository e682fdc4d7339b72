package arena

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"rfs/internal/host"
	"rfs/transport"
)

func twoNodes(t *testing.T, bytes int64, node func() host.NUMANode) *Arena {
	a := newArena(t, bytes)
	if a.SpreadOver([]int{0, 1}, 43<<20) != 0 || a.SpreadOver([]int{0, 1}, 44<<20) != 44<<20 {
		t.Fatal("a second node does not take a block for each class")
	}
	a.nodeOfCaller = node
	return a
}

func nodeOf(b transport.Buf) host.NUMANode { return b.(*buf).blk.chunk.pool.node }

func TestMemoryIsNearUntilTheArenaIsFull(t *testing.T) {
	a := twoNodes(t, 2*chunkSize, func() host.NUMANode { return 1 })
	var bufs []transport.Buf
	for i, want := range []host.NUMANode{1, 1, 1, 1, 0} {
		if bufs = append(bufs, get(t, a, MaxClass)); nodeOf(bufs[i]) != want {
			t.Errorf("buffer %d lies on node %d, want %d", i, nodeOf(bufs[i]), want)
		}
	}
	if s := a.Stats(); s.Buffers != 5 || s.Used != 5*MaxClass {
		t.Errorf("%+v, want 5 buffers", s)
	}
	for _, b := range bufs {
		b.Release()
	}
	for range 3 {
		a.Trim(0)
	}
	if s := a.Stats(); s.Mapped != 0 {
		t.Errorf("%d idle bytes stay mapped", s.Mapped)
	}
	get(t, a, MaxClass).Release()
}

// A reader needs neither the arena's lock nor the other node's, even while a writer waits for its own budget.
func TestNodesShareNoLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := twoNodes(t, 4*chunkSize, func() host.NUMANode { return 1 })
		dirty := a.Budget(MinClass)
		held, _ := dirty.TryGet(1)
		defer held.Release()
		go func() {
			if b, err := dirty.Get(t.Context(), 1); err == nil {
				b.Release()
			}
		}()
		t.Cleanup(synctest.Wait)
		synctest.Wait()
		a.mu.Lock()
		defer a.mu.Unlock()
		a.pools[0].mu.Lock()
		defer a.pools[0].mu.Unlock()
		get(t, a, 1).Release()
	})
}

// Two callers want memory that suffices for one. If a Release missed the waiter, the bubble would report a deadlock.
func TestNoWaiterIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := twoNodes(t, blockSize, func() host.NUMANode { return rand.N[host.NUMANode](2) })
		one := a.Budget(MinClass)
		race := func(budgets ...*Budget) {
			for range 1000 {
				var wg sync.WaitGroup
				for _, b := range budgets {
					wg.Go(func() {
						x, _ := b.Get(t.Context(), 1)
						runtime.Gosched()
						x.Release()
					})
				}
				wg.Wait()
			}
		}
		race(one, one)
		race(one.Share(MinClass), one.Share(MinClass))
		for range blockSize/MinClass - 1 {
			defer get(t, a, 1).Release()
		}
		race(one, a.Budget(MinClass))
		if one.Used() != 0 {
			t.Errorf("%d bytes stay charged", one.Used())
		}
	})
}

func TestCallerRunsOnAListedNode(t *testing.T) {
	if nodes, n := host.NodesWithCPUs(), host.CurrentNode(); nodes != nil && !slices.Contains(nodes, int(n)) {
		t.Errorf("node %d is not among %v", n, nodes)
	}
}
