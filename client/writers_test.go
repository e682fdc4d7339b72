package client

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// writers write a file each for some time, and sync it.
type writers struct {
	c    *model
	fs   []*FS // the writers' clients, in turn
	size int   // of a write
}

// run returns how many bytes each writer wrote, in order, and how long the last sync took.
func (w *writers) run(t *testing.T, n int, span time.Duration) (wrote []int, synced time.Duration) {
	t.Helper()
	began := time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i := range n {
		f := create(t, w.fs[i%len(w.fs)], fmt.Sprint(i))
		wg.Go(func() {
			p, off := randomBytes(uint64(i), w.size), 0
			for ; time.Since(began) < span; off += w.size {
				if _, err := f.WriteAt(t.Context(), p, int64(off)); err != nil {
					t.Error(err)
					return
				}
				time.Sleep(10 * time.Microsecond) // a program computes, too
			}
			end := time.Now()
			syncFile(t, f)
			mu.Lock()
			defer mu.Unlock()
			wrote, synced = append(wrote, off), max(synced, time.Since(end))
		})
	}
	wg.Wait()
	slices.Sort(wrote)
	return wrote, synced
}

// 64 files are written through one slow target, by one client or by many. All get their share of its time, and of a
// memory that holds a quarter of their stripes.
func TestWritersOnASlowTarget(t *testing.T) {
	for _, x := range []struct {
		name    string
		clients int
		memory  int64 // of each
		timeout time.Duration
		span    time.Duration // in which each writer gets several turns
	}{
		{"little memory", 1, 8 << 20, time.Minute, 3 * time.Second},
		{"a queue longer than the timeout", 1, testseed.Steps[int64](64<<20, 128<<20), 100 * time.Millisecond, time.Second},
		{"clients", testseed.Steps(8, 64), 8 << 20, time.Minute, time.Second},
	} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newModel(t, 4, 2, 64<<10, 16<<10, 12)
				w := writers{c: c, size: 16 << 10}
				for range x.clients {
					w.fs = append(w.fs, c.client(Config{Memory: x.memory, CallTimeout: x.timeout}))
				}
				for i, target := range c.Map.Targets {
					d := fast
					if i == 0 {
						d = lame
					}
					c.Stores[target.ID].Take(wire.OpPrepare, d)
				}
				wrote, synced := w.run(t, 64, x.span)
				all, st := sum(wrote), Stats{}
				for _, fs := range w.fs {
					one := fs.Stats()
					st.FullWrites, st.PartialWrites, st.Retries = st.FullWrites+one.FullWrites, st.PartialWrites+one.PartialWrites, st.Retries+one.Retries
				}
				t.Logf("%d MiB, by writer %d to %d KiB; the last sync took %v; %+v", all>>20, wrote[0]>>10, wrote[63]>>10, synced, st)
				if mean := all / 64; wrote[0] < mean/2 || wrote[63] > 3*mean {
					t.Errorf("the writers wrote %d to %d bytes, %d in the mean", wrote[0], wrote[63], mean)
				}
				if st.PartialWrites > 2*st.FullWrites {
					t.Errorf("%d versions were of parts of stripes, %d whole", st.PartialWrites, st.FullWrites)
				}
				// At worst all of the memory has stripes for the slow target, and each writer waits with one more.
				queue := time.Duration(int64(x.clients)*x.memory*3/8>>18+int64(len(wrote))) * lame
				if st.Retries > 0 || synced > queue {
					t.Errorf("%d retries; the last sync took %v", st.Retries, synced)
				}
			})
		})
	}
}

// A flush takes longer than the client waits for a silent target.
func TestSyncOfASlowTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newModel(t, 4, 2, 64<<10, 16<<10, 6)
		f := create(t, c.client(Config{CallTimeout: 100 * time.Millisecond}), "a")
		write(t, f, randomBytes(1, 1000), 0)
		c.Stores[c.Map.Pools[0].Slots[f.ino.layout.Start].Members[5]].Take(wire.OpSync, time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := f.Sync(ctx); err != nil {
			t.Fatal(err)
		}
	})
}
