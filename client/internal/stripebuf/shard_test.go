package stripebuf

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"rfs"
)

type heapBuf struct {
	b    []byte
	live *int
}

func (h heapBuf) Bytes() []byte { return h.b }
func (h heapBuf) Retain()       {}
func (h heapBuf) Release()      { *h.live -= len(h.b) }

// Random writes through windows read back as through one buffer, and take memory for little more than themselves.
func TestWindowsAgainstOneBuffer(t *testing.T) {
	const unit = 64 * rfs.BlockSize
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 2))
		s, live, want := Shard{}, 0, make([]byte, unit)
		for range 60 {
			off := uint32(r.IntN(unit))
			end := min(off+1+uint32(r.IntN(3*rfs.BlockSize)), unit)
			if s.windowOf(off, end) == nil {
				base, size := s.WindowFor(off, end, unit, r.IntN(100) == 0)
				live += int(size)
				s.AddWindow(heapBuf{make([]byte, size), &live}, base)
			}
			for i := off; i < end; i++ {
				want[i] = byte(r.Uint32())
			}
			copy(s.Bytes(off, end), want[off:end])
			s.Dirty.Add(off, end)
			have, last := 0, uint32(0)
			for _, w := range s.windows {
				if w.base < last || w.end() > unit {
					t.Fatalf("seed %d: a window at %d after one that ends at %d", seed, w.base, last)
				}
				last = w.end()
				have += len(w.buf.Bytes())
			}
			if have != live {
				t.Fatalf("seed %d: windows of %d bytes, memory of %d", seed, have, live)
			}
			for _, x := range s.Dirty {
				got := make([]byte, x.Len())
				s.Read(got, x.Off)
				if !bytes.Equal(got, want[x.Off:x.End]) {
					t.Fatalf("seed %d: bytes %d to %d differ", seed, x.Off, x.End)
				}
			}
		}
		if s.Dirty.Covers(0, unit) && len(s.windows) != 1 {
			t.Fatalf("seed %d: all is dirty in %d windows", seed, len(s.windows))
		}
		if s.drop(); live != 0 {
			t.Fatalf("seed %d: %d bytes are not given back", seed, live)
		}
	}
}
