package client

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

const kib, mib = 1 << 10, 1 << 20

// A loader reads one file, checks its bytes, and counts what that costs.
type loader struct {
	t       *testing.T
	f       *File
	want, p []byte

	asked    int // in whole blocks
	fetched  *atomic.Int64
	requests atomic.Int64
}

func newLoader(t *testing.T, c *model, size int) *loader {
	l := &loader{t: t, f: create(t, c.client(Config{}), "a"), want: randomBytes(1, size), p: make([]byte, mib), fetched: &c.Sent}
	write(t, l.f, l.want, 0)
	l.sync()
	for _, s := range c.Stores {
		s.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
			if op == wire.OpRead {
				l.requests.Add(1)
			}
			return 0, nil, false
		})
	}
	return l
}

// reopen begins with a new handle, and new counts.
func (l *loader) reopen() {
	if err := l.f.Close(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
	l.f, l.asked = create(l.t, l.f.ino.fs, "a"), 0
	l.fetched.Store(0)
	l.requests.Store(0)
}

// read also checks the limit that holds for all patterns.
func (l *loader) read(off, n int) {
	l.t.Helper()
	if _, err := l.f.ReadAt(l.t.Context(), l.p[:n], int64(off)); err != nil || !bytes.Equal(l.p[:n], l.want[off:off+n]) {
		l.t.Fatalf("%d bytes at %d are wrong: %v", n, off, err)
	}
	synctest.Wait()
	l.asked += ((off+n-1)/rfs.BlockSize - off/rfs.BlockSize + 1) * rfs.BlockSize
	if got := int(l.fetched.Load()); got > 2*l.asked+128*kib {
		l.t.Fatalf("after %d bytes at %d: fetched %d bytes for %d", n, off, got, l.asked)
	}
}

// walk reads n bytes so many times, each a step after the last.
func (l *loader) walk(off, n, step, times int) {
	for i := range times {
		l.read(off+i*step, n)
	}
}

func (l *loader) change(off, n int) {
	for i := range n {
		l.want[off+i]++
	}
	write(l.t, l.f, l.want[off:off+n], int64(off))
}

func (l *loader) sync() {
	syncFile(l.t, l.f)
	time.Sleep(time.Second) // the COMMITs arrive
}

// Runs of any size, step and direction, between writes and truncations, fetch at most twice their bytes.
func TestReadAheadIsEarned(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.Of(t), 0))
	synctest.Test(t, func(t *testing.T) {
		const size = 6 * mib
		l := newLoader(t, newModel(t, 3, 2, 64*kib, 16*kib, 6), size)
		for range testseed.Steps(150, 3000) {
			n, off := 1+r.IntN(16<<r.IntN(16)), r.IntN(size)*min(r.IntN(4), 1)
			step := []int{n, n, n, -n, 0, n / 2, 2 * n, -2 * n, r.IntN(4 * n), r.IntN(mib)}[r.IntN(10)]
			if r.IntN(2) == 0 {
				l.reopen()
				l.f.flags |= OpenReadFirst * OpenFlags(r.IntN(2))
			}
			for left := 1 << r.IntN(7); left > 0 && off >= 0 && off+n <= size; left, off = left-1, off+step {
				l.read(off, n)
				switch at := min(max(off+r.IntN(4*n)-2*n, 0), size-1); r.IntN(16) {
				case 0, 1:
					l.change(at, min(1+r.IntN(min(n, 20*kib)), size-at))
				case 2, 3:
					l.sync()
				case 4:
					if err := l.f.Truncate(t.Context(), size); err != nil {
						t.Fatal(err)
					}
					l.sync()
				}
			}
		}
	})
}

// The patterns of programs cost few bytes and few requests, with the default layout.
func TestCostOfReadPatterns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoader(t, newModel(t, 4, 2, rfs.DefaultUnit, rfs.DefaultCell, 6), 16*mib)
		for _, x := range []struct {
			name            string
			bytes, requests int64
			read            func()
		}{
			{"16 bytes at a time", 520 * kib, 8, func() { l.walk(0, 16, 16, 20000) }},
			{"the whole file in long reads", 16 * mib, 24, func() { l.walk(0, mib, mib, 16) }},
			{"the whole file in short reads", 16 * mib, 41, func() { l.walk(0, 32*kib, 32*kib, 512) }},
			{"the first stripe, while the window grows", 4 * mib, 24, func() { l.walk(0, 256*kib, 256*kib, 8) }},
			{"across the borders of blocks", 16*mib + 4*kib, 41, func() { l.walk(0, 100001, 100001, 167) }},
			{"backward", 4*mib + 20*kib, 31, func() { l.walk(4*mib, 4*kib, -4*kib, 1025) }},
			{"every other block", 4 * mib, 64, func() { l.walk(0, 4*kib, 8*kib, 512) }},
			{"a column", 128 * kib, 32, func() { l.walk(0, 4*kib, 512*kib, 32) }},
			{"out of order", 16*mib + 128*kib, 41, func() {
				for i := range 128 {
					l.read((i^3)*128*kib, 128*kib)
				}
			}},
			{"a header and its body", 5 * mib, 64, func() {
				for i := range 16 {
					l.read(i*7%16*mib, 16)
					l.read(i*7%16*mib+16, 300*kib)
				}
			}},
			{"samples in short reads", 5 * mib, 113, func() {
				for i := range 16 {
					l.walk(i*7%16*mib, 4*kib, 4*kib, 75)
				}
			}},
			{"read, change, sync", mib, 9, func() {
				for off := 15 * mib; off < 16*mib; off += 32 * kib {
					l.read(off, 32*kib)
					l.change(off, 32*kib)
					l.sync()
				}
			}},
		} {
			l.reopen()
			x.read()
			if n, requests := l.fetched.Load(), l.requests.Load(); n > x.bytes || requests > x.requests {
				t.Errorf("%s: %d KiB in %d READs, want at most %d in %d", x.name, n/kib, requests, x.bytes/kib, x.requests)
			}
		}
	})
}

// A read of bytes that a write has made void needs its own fetch, so it cannot pay for the window as well.
func TestReadsOfVoidBytesEarnLess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoader(t, newModel(t, 3, 2, 64*kib, 16*kib, 6), mib)
		for n := 8 * kib; n <= 64*kib; n += 8 * kib {
			l.reopen()
			for off := 0; off+2*n <= mib; off += n {
				l.read(off, n)
				l.change(off+n, 1)
				l.sync()
			}
		}
	})
}

// A target cannot answer until it has the COMMIT of the reader's own write. The other targets are not asked again.
func TestReadAfterOwnWriteFetchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoader(t, newModel(t, 3, 2, 64*kib, 16*kib, 6), mib)
		l.change(200*kib, 1)
		l.reopen()
		if l.read(192*kib, 96*kib); l.fetched.Load() != 96*kib || l.requests.Load() != 4 {
			t.Errorf("%d KiB in %d READs, want 96 in 4", l.fetched.Load()/kib, l.requests.Load())
		}
	})
}

// Short reads at random fetch each block once, also if the client writes to it.
func TestShortReadsAreRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoader(t, small(t), 4*mib)
		l.f.flags |= OpenReadFirst
		for round := range 3 {
			l.walk(100*round, 1000, 256*kib, 16)
		}
		l.change(10, 1)
		l.sync()
		if l.walk(0, 4*kib, 256*kib, 16); l.requests.Load() != 16 {
			t.Errorf("%d READs, want 16", l.requests.Load())
		}
	})
}

// The headers in one block take one READ, also for a handle that cannot write. Whole blocks are left to the kernel.
func TestPartsOfBlocksAreRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoader(t, small(t), 4*mib)
		f, err := l.f.ino.fs.Open(t.Context(), l.f.ino.id, OpenRead|OpenReadFirst)
		if err != nil {
			t.Fatal(err)
		}
		l.f = f
		for round := range 3 {
			l.walk(512*round, 512, 256*kib, 16)
		}
		if l.walk(0, 4*kib, mib, 2); l.requests.Load() != 18 {
			t.Errorf("%d READs, want 18", l.requests.Load())
		}
	})
}
