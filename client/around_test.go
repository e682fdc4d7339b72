package client

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// reads counts the READs that each target has got, in the order of the map.
func (c *model) reads() (n []int) {
	for _, x := range c.Map.Targets {
		s := c.Stores[x.ID]
		s.Mu.Lock()
		n = append(n, s.Calls[wire.OpRead])
		s.Mu.Unlock()
	}
	return n
}

func sum(n []int) (all int) {
	for _, x := range n {
		all += x
	}
	return all
}

const (
	fast = 200 * time.Microsecond
	lame = 20 * time.Millisecond
)

// jobs are programs that read one file in simulated time.
type jobs struct {
	c    *model
	fs   *FS
	f    []*File // one for each job
	data []byte
	rest time.Duration // after each read, to pass time with few reads
	size int           // of a read; 4096: at random places, else in sequence
}

func startJobs(t *testing.T, c *model, n, size int) *jobs {
	j := &jobs{c: c, fs: c.client(Config{}), size: size, data: randomBytes(1, 4<<20)}
	for range n {
		j.f = append(j.f, create(t, j.fs, "a"))
	}
	write(t, j.f[0], j.data, 0)
	syncFile(t, j.f[0])
	for _, s := range c.Stores {
		s.Take(wire.OpRead, fast)
	}
	return j
}

// A result is what a run cost.
type result struct {
	mean, p99 time.Duration // of a read
	reads     []int         // READs by target
	n, around int64
}

func (r result) String() string {
	return fmt.Sprintf("%.2f, %.2f ms", r.mean.Seconds()*1e3, r.p99.Seconds()*1e3)
}

// run has the jobs read for a time.
func (j *jobs) run(t *testing.T, d time.Duration) result {
	t.Helper()
	before, around, began := j.c.reads(), j.fs.Stats().ReadsAround, time.Now()
	var mu sync.Mutex
	var took []time.Duration
	var wg sync.WaitGroup
	for i, f := range j.f {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 1))
			off := i * len(j.data) / len(j.f) / j.size * j.size
			p := make([]byte, j.size)
			for time.Since(began) < d {
				if j.size == 4096 {
					off = rng.IntN(len(j.data)/j.size) * j.size
				}
				begin := time.Now()
				_, err := f.ReadAt(t.Context(), p, int64(off))
				if err != nil && err != io.EOF || !bytes.Equal(p, j.data[off:off+j.size]) {
					t.Errorf("read %d at %d: %v", j.size, off, err)
					return
				}
				mu.Lock()
				took = append(took, time.Since(begin))
				mu.Unlock()
				off = (off + j.size) % len(j.data)
				time.Sleep(10*time.Microsecond + j.rest) // a job computes, too
			}
		})
	}
	wg.Wait()
	slices.Sort(took)
	r := result{n: int64(len(took)), p99: took[len(took)*99/100], reads: j.c.reads(), around: j.fs.Stats().ReadsAround - around}
	for _, d := range took {
		r.mean += d / time.Duration(len(took))
	}
	for i := range before {
		r.reads[i] -= before[i]
	}
	t.Logf("%d reads in %v: mean %v, p99 %v, longest %v; %d around; READs by target %v", len(took), time.Since(began), r.mean, r.p99, took[len(took)-1], r.around, r.reads)
	return r
}

// settle has the jobs read for a time, so that the client notices a change. Without -seed they rest between their
// reads.
func (j *jobs) settle(t *testing.T, d time.Duration) {
	j.rest = testseed.Steps(2*time.Millisecond, 0)
	j.run(t, d)
	j.rest = 0
}

// One of six targets becomes slow, and fast again. Its reads go around it, at a bounded cost for the others, and come
// back soon.
func TestReadsGoAroundASlowTarget(t *testing.T) {
	for _, x := range []struct {
		name       string
		k, m       uint8
		jobs, size int
	}{
		{"streams", 4, 2, 4, 64 << 10}, {"random", 4, 2, 1, 4096}, {"random by 16", 4, 2, 16, 4096}, {"random from copies", 1, 2, 4, 4096},
	} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newModel(t, x.k, x.m, 64<<10, 16<<10, 6)
				j := startJobs(t, c, x.jobs, x.size)
				span := 100 * time.Millisecond / time.Duration(testseed.Steps(min(x.jobs, 4), 1))
				even := j.run(t, span)
				one := c.Stores[c.Map.Targets[0].ID]
				one.Take(wire.OpRead, lame)
				j.settle(t, 400*time.Millisecond)
				slow := j.run(t, 4*span)
				one.Take(wire.OpRead, fast)
				j.settle(t, time.Second)
				again := j.run(t, span)
				t.Logf("| %s | %v | %v | %.1f, %.1f |", x.name, even, slow, float64(sum(even.reads))/float64(even.n), float64(sum(slow.reads))/float64(slow.n))
				if even.around > even.n/50 || again.around > again.n/50 {
					t.Errorf("%d of %d reads go around even targets, then %d of %d", even.around, even.n, again.around, again.n)
				}
				if slow.p99 > 4*even.p99 {
					t.Errorf("the 99th percentile grows from %v to %v", even.p99, slow.p99)
				}
				if before, now := sum(even.reads)*100/int(even.n), sum(slow.reads)*100/int(slow.n); now > 3*before {
					t.Errorf("100 reads cost %d READs, and cost %d before", now, before)
				}
				if again.reads[0] < even.reads[0]/2 {
					t.Errorf("the target gets %d READs when it is fast again, and got %d before", again.reads[0], even.reads[0])
				}
			})
		})
	}
}

// When all targets are slow, or so many that the others do not suffice, reads cost as much as ever.
func TestNoReadGoesAroundWhenMostTargetsAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newModel(t, 4, 2, 64<<10, 16<<10, 6)
		j := startJobs(t, c, 16, 4096)
		j.run(t, 100*time.Millisecond)
		for n := range c.Map.Targets {
			c.Stores[c.Map.Targets[n].ID].Take(wire.OpRead, lame)
			if n < 2 {
				continue
			}
			j.run(t, time.Second)
			if r := j.run(t, 2*time.Second); sum(r.reads) > int(r.n)*11/10 {
				t.Errorf("%d targets are slow: %d reads cost %d READs", n+1, r.n, sum(r.reads))
			}
		}
	})
}

// Jobs ask for far more than the disks deliver, all of a sudden. They wait, also beyond CallTimeout, and each read
// costs as many READs as ever.
func TestOverloadMakesReadersWait(t *testing.T) {
	for _, x := range []struct {
		jobs int
		each time.Duration
	}{{200, lame}, {200, time.Second}, {40, 15 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			c := newModel(t, 4, 2, 64<<10, 16<<10, 6)
			j := startJobs(t, c, x.jobs, 4096)
			j.run(t, 5*time.Millisecond)
			for _, s := range c.Stores {
				s.Take(wire.OpRead, x.each)
			}
			if r := j.run(t, 100*x.each); sum(r.reads) > int(r.n)*21/20 {
				t.Errorf("%+v: %d reads cost %d READs", x, r.n, sum(r.reads))
			}
		})
	}
}

// A program that reads a file a second time through the same handle gets read-ahead again.
func TestReadAheadAfterRewind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := startJobs(t, newModel(t, 4, 2, 64<<10, 16<<10, 6), 1, 64<<10)
		for range 2 {
			before := sum(j.c.reads())
			check(t, j.f[0], j.data, j.size)
			if n, shards := sum(j.c.reads())-before, len(j.data)/(64<<10); n > shards*5/4 { // the first reads are not in sequence yet
				t.Errorf("%d READs of %d shards", n, shards)
			}
		}
	})
}
