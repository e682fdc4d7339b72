package client

import (
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// holesOf returns which of the file's bytes SeekData and SeekHole call holes.
func holesOf(t *testing.T, f *File, size int64) []bool {
	t.Helper()
	hole := make([]bool, size)
	for at := int64(0); at < size; {
		data, err := f.SeekData(t.Context(), at)
		if errors.Is(err, io.EOF) {
			data = size
		} else if err != nil || data < at || data >= size {
			t.Fatalf("data from %d on is at %d, %v", at, data, err)
		}
		for ; at < data; at++ {
			hole[at] = true
		}
		if at == size {
			return hole
		}
		if at, err = f.SeekHole(t.Context(), data); err != nil || at <= data || at > size {
			t.Fatalf("the hole from %d on is at %d, %v", data, at, err)
		}
	}
	return hole
}

// SEEK_DATA finds what another client wrote, though no target knows that it is complete; also when the targets
// that know all of a stripe are down.
func TestSeekFindsWhatIsNotComplete(t *testing.T) {
	c := small(t)
	for _, s := range c.Stores {
		s.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
			return wire.StatusOK, wire.AppendCommitReply(nil, nil), op == wire.OpCommit
		})
	}
	a, b := c.client(Config{}), c.client(Config{})
	f := create(t, a, "f")
	const size = 30 * 4 * 64 << 10 // 30 stripes
	if err := f.Allocate(t.Context(), AllocateExtend, 0, size); err != nil {
		t.Fatal(err)
	}
	g, err := b.Open(t.Context(), f.Inode(), OpenRead)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(t.Context())
	seed := testseed.Of(t)
	r := rand.New(rand.NewPCG(seed, 0))
	written := make([]bool, size)
	stripes := map[int64]bool{}
	for range 12 {
		off, n := r.Int64N(size-9000), 1+r.IntN(9000)
		write(t, f, randomBytes(uint64(off), n), off)
		for i := off; i < off+int64(n); i++ {
			written[i] = true
			stripes[i/(4*64<<10)] = true
		}
	}
	check := func(f *File) {
		t.Helper()
		for i, hole := range holesOf(t, f, size) {
			if hole && written[i] {
				t.Fatalf("written byte %d is called a hole", i)
			}
			if !hole && !stripes[int64(i)/(4*64<<10)] {
				t.Fatalf("byte %d of a stripe without data is called data", i)
			}
		}
	}
	check(f)
	check(g)
	// Without its parity targets a stripe is known by its data targets.
	_, slot, err := c.Map.Slot(f.Layout(), uint32(r.IntN(30)))
	if err != nil {
		t.Fatal(err)
	}
	c.Kill(slot.Members[4])
	c.Kill(slot.Members[5])
	check(g)
}

// A list of versions that does not fit the first buffer is fetched with a larger one.
func TestSeekWithALongList(t *testing.T) {
	c := small(t)
	f := create(t, c.client(Config{}), "f")
	write(t, f, []byte("tail"), 1<<20)
	for _, s := range c.Stores {
		s.Mu.Lock()
		s.ListBytes = 300 << 10
		s.Mu.Unlock()
	}
	if off, err := f.SeekData(t.Context(), 0); off != 1<<20 || err != nil {
		t.Errorf("data is at %d, %v", off, err)
	}
}

// A hole of a petabyte costs a few calls for each slot.
func TestSeekOverALongHole(t *testing.T) {
	c := small(t)
	f := create(t, c.client(Config{}), "f")
	const far = 1 << 49
	write(t, f, []byte("end"), far)
	if off, err := f.SeekData(t.Context(), 5); off > far || off < far-4*64<<10 || err != nil {
		t.Errorf("data is at %d, %v", off, err)
	}
	calls := 0
	for _, s := range c.Stores {
		calls += s.Calls[wire.OpList]
	}
	if calls > 3*8 {
		t.Errorf("%d calls to 8 slots", calls)
	}
}

// Bytes that were punched are a hole again.
func TestSeekAfterPunch(t *testing.T) {
	c := small(t)
	f := create(t, c.client(Config{}), "f")
	write(t, f, randomBytes(1, 1<<20), 0)
	if err := f.Punch(t.Context(), 100<<10, 500<<10); err != nil {
		t.Fatal(err)
	}
	if off, err := f.SeekHole(t.Context(), 0); off != 100<<10 || err != nil {
		t.Errorf("the hole is at %d, %v", off, err)
	}
	if off, err := f.SeekData(t.Context(), 100<<10); off != 600<<10 || err != nil {
		t.Errorf("data is at %d, %v", off, err)
	}
}

// SeekData never returns the size, though the parity of the last stripe makes its shorter shards look longer than the
// file.
func TestSeekInTheLastHole(t *testing.T) {
	fs := small(t).client(Config{})
	for i, written := range []int64{1, 5000, 70_000, 150_000, 300_000, 600_000} {
		f := create(t, fs, string(rune('a'+i)))
		write(t, f, randomBytes(1, int(written)), 0)
		for _, size := range []int64{written, written + 1, written + 50_000} {
			if err := f.Allocate(t.Context(), AllocateExtend, 0, size); err != nil {
				t.Fatal(err)
			}
			holesOf(t, f, size)
			for off := written; off <= size; off += 1000 {
				if to, err := f.SeekData(t.Context(), off); !errors.Is(err, io.EOF) && (err != nil || to < off || to >= size) {
					t.Fatalf("%d of %d bytes written: data from %d on is at %d, %v", written, size, off, to, err)
				}
			}
		}
	}
}
