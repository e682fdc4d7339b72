package client

import (
	"context"
	"fmt"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// The client's own cost of a stream: copy, parity, checksums, headers. The
// targets of these say yes and keep nothing.

func nullTargets(c *model) {
	for _, s := range c.Stores {
		s.Answer(func(op wire.Op, c wire.Common, hdr []byte) (wire.Status, []byte, bool) {
			return wire.StatusOK, nil, op != wire.OpRead
		})
	}
}

func BenchmarkStreamWrite(b *testing.B) {
	c := newModel(b, 4, 2, rfs.DefaultUnit, rfs.DefaultCell, 7)
	nullTargets(c)
	fs := c.client(Config{})
	f, _, err := fs.Create(b.Context(), rfs.RootInode, "a", attr.CreateSpec{}, OpenRead|OpenWrite)
	if err != nil {
		b.Fatal(err)
	}
	p := randomBytes(1, 1<<20)
	b.SetBytes(int64(len(p)))
	b.ReportAllocs()
	off := int64(0)
	for b.Loop() {
		if _, err := f.WriteAt(b.Context(), p, off); err != nil {
			b.Fatal(err)
		}
		off += int64(len(p))
	}
	if err := f.Close(context.Background()); err != nil {
		b.Fatal(err)
	}
}

func BenchmarkSmallWrite(b *testing.B) {
	c := newModel(b, 4, 2, rfs.DefaultUnit, rfs.DefaultCell, 7)
	nullTargets(c)
	fs := c.client(Config{})
	f, _, err := fs.Create(b.Context(), rfs.RootInode, "a", attr.CreateSpec{}, OpenRead|OpenWrite)
	if err != nil {
		b.Fatal(err)
	}
	p := randomBytes(1, 4096)
	b.ReportAllocs()
	i := int64(0)
	for b.Loop() { // scattered: each makes a Partial version of its own
		if _, err := f.WriteAt(b.Context(), p, i*7_919*4096%(1<<36)); err != nil {
			b.Fatal(err)
		}
		i++
	}
	if err := f.Close(context.Background()); err != nil {
		b.Fatal(err)
	}
}

func BenchmarkRead(b *testing.B) {
	for name, cfg := range map[string]struct {
		n    int
		step int64
	}{"stream": {1 << 20, 1 << 20}, "random4k": {4096, 7_919 * 4096}} {
		b.Run(name, func(b *testing.B) {
			c := newModel(b, 4, 2, rfs.DefaultUnit, rfs.DefaultCell, 7)
			fs := c.client(Config{})
			f, _, err := fs.Create(b.Context(), rfs.RootInode, "a", attr.CreateSpec{}, OpenRead|OpenWrite)
			if err != nil {
				b.Fatal(err)
			}
			const size = 64 << 20
			for off := int64(0); off < size; off += 1 << 20 {
				if _, err := f.WriteAt(b.Context(), randomBytes(uint64(off), 1<<20), off); err != nil {
					b.Fatal(err)
				}
			}
			if err := f.Sync(b.Context()); err != nil {
				b.Fatal(err)
			}
			p := make([]byte, cfg.n)
			b.SetBytes(int64(cfg.n))
			b.ReportAllocs()
			off := int64(0)
			for b.Loop() {
				if _, err := f.ReadAt(b.Context(), p, off); err != nil {
					b.Fatal(err)
				}
				off = (off + cfg.step) % size
			}
			if err := f.Close(context.Background()); err != nil {
				b.Fatal(err)
			}
		})
	}
}

// BenchmarkTruncate reports how many requests the truncation of a file to size 0 sends to targets.
func BenchmarkTruncate(b *testing.B) {
	for _, x := range []struct{ targets, stripes int }{{6, 1}, {1000, 1}, {1000, 10}, {1000, 1000}} {
		b.Run(fmt.Sprintf("targets=%d/stripes=%d", x.targets, x.stripes), func(b *testing.B) {
			c := newModel(b, 4, 2, 64<<10, 16<<10, x.targets)
			f := create(b, c.client(Config{}), "a")
			requests := 0
			for b.Loop() {
				b.StopTimer()
				write(b, f, []byte{1}, int64(x.stripes-1)*4*64<<10)
				syncFile(b, f)
				requests -= c.served()
				b.StartTimer()
				if err := f.Truncate(b.Context(), 0); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				requests += c.served()
				b.StartTimer()
			}
			b.ReportMetric(float64(requests)/float64(b.N), "requests/op")
		})
	}
}

// served returns how many requests the targets have got, but for COMMITs, which the client sends when it likes.
func (c *model) served() (n int) {
	for _, s := range c.Stores {
		s.Mu.Lock()
		for op, calls := range s.Calls {
			if op != wire.OpCommit {
				n += calls
			}
		}
		s.Mu.Unlock()
	}
	return n
}
