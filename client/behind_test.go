package client

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// neighbours are programs that write whole stripes: some to slots of the first target only, the others to slots
// without it.
type neighbours struct {
	c     *model
	fs    *FS
	files [2][]*File // with the first target, without it
	next  []uint32   // stripe of each file
}

func startNeighbours(t *testing.T, memory int64, n int) *neighbours {
	c := newModel(t, 4, 2, 64<<10, 16<<10, 12)
	b := &neighbours{c: c, fs: c.client(Config{Memory: memory}), next: make([]uint32, 2*n)}
	for i := range 2 * n {
		b.files[i%2] = append(b.files[i%2], create(t, b.fs, fmt.Sprint(i)))
	}
	for _, s := range c.Stores {
		s.Take(wire.OpPrepare, fast)
	}
	return b
}

// run has the programs write for a time. It returns the MiB/s of both kinds, and the longest write of those without
// the target.
func (b *neighbours) run(t *testing.T, d time.Duration) (rate [2]float64, longest time.Duration) {
	t.Helper()
	first, p, began := b.c.Map.Targets[0].ID, randomBytes(1, 256<<10), time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for kind := range b.files {
		for i, f := range b.files[kind] {
			at := &b.next[2*i+kind]
			wg.Go(func() {
				for time.Since(began) < d {
					for {
						*at++
						if _, slot, err := b.c.Map.Slot(f.ino.layout, *at); err != nil || slot.Names(first) == (kind == 0) {
							break
						}
					}
					begin := time.Now()
					if _, err := f.WriteAt(t.Context(), p, int64(*at)*int64(len(p))); err != nil {
						t.Error(err)
						return
					}
					mu.Lock()
					if time.Since(began) <= d {
						rate[kind] += 0.25 / d.Seconds()
					}
					if kind == 1 {
						longest = max(longest, time.Since(begin))
					}
					mu.Unlock()
					time.Sleep(100 * time.Microsecond) // a program computes, too
				}
			})
		}
	}
	wg.Wait()
	t.Logf("%.0f MiB/s to slots with the first target, %.0f to others, whose longest write took %v", rate[0], rate[1], longest)
	return rate, longest
}

// One target takes 20 ms for each write, or hangs for 10 s. Files without a part on it are written as fast as ever.
func TestWritersBesideASlowTarget(t *testing.T) {
	for _, x := range []struct {
		name  string
		takes time.Duration
	}{{"slow", lame}, {"hanging", 10 * time.Second}} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := startNeighbours(t, 64<<20, 4)
				first := b.c.Stores[b.c.Map.Targets[0].ID]
				even, _ := b.run(t, testseed.Steps(50*time.Millisecond, 100*time.Millisecond))
				first.Take(wire.OpPrepare, x.takes)
				slow, longest := b.run(t, testseed.Steps(100*time.Millisecond, 250*time.Millisecond))
				t.Logf("| %v | %.0f, %.0f | %.0f, %.0f | %v |", x.takes, even[0], slow[0], even[1], slow[1], longest.Round(time.Millisecond))
				if slow[1] < even[1]*3/4 || longest > 10*lame {
					t.Errorf("%.0f MiB/s beside the target, %.0f before it was slow; the longest write took %v", slow[1], even[1], longest)
				}
				first.Take(wire.OpPrepare, fast)
			})
		})
	}
}
