package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// A truncation that drops no byte asks no target for anything: of a file that was just made, to the same size, and to
// a larger one.
func TestTruncateThatDropsNothing(t *testing.T) {
	c := small(t)
	fs := c.client(Config{})
	const flags = OpenRead | OpenWrite | OpenTruncate
	f, _, err := fs.Create(t.Context(), rfs.RootInode, "a", attr.CreateSpec{Mode: 0o644}, flags)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close(context.Background())
	g, err := fs.Open(t.Context(), f.Inode(), flags)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(context.Background())
	want := randomBytes(1, 1000)
	write(t, f, want, 0)
	opens := c.files[f.Inode()].grant
	for _, size := range []int64{1000, 1000, 300_000} {
		if _, err := fs.Setattr(t.Context(), f.Inode(), attr.SetAttr{Size: &size}); err != nil {
			t.Fatal(err)
		}
		want = append(want, make([]byte, size-int64(len(want)))...)
		check(t, f, want, 1<<20)
	}
	if n := c.files[f.Inode()].grant - opens; n > 0 {
		t.Errorf("the file is opened again %d times", n)
	}
	for _, s := range c.Stores {
		s.Mu.Lock()
		if n := s.Calls[wire.OpTrim] + s.Calls[wire.OpOrder] + s.Calls[wire.OpPrepare]; n > 0 {
			t.Errorf("a target got %d requests", n)
		}
		s.Mu.Unlock()
	}
	// Bytes that were written past the size before do not come back.
	syncFile(t, f)
	for _, size := range []int64{10, 1000} {
		if err := f.Truncate(t.Context(), size); err != nil {
			t.Fatal(err)
		}
	}
	check(t, f, append(want[:10:10], make([]byte, 990)...), 4096)
}

// A truncation asks only the targets of the stripes that it cuts off. While another client has the file open, it asks
// all: that one may have written anywhere.
func TestTruncateAsksTheFilesTargets(t *testing.T) {
	const stripe, width, targets = 4 * 64 << 10, 4 + 2, 40
	c := newModel(t, 4, 2, 64<<10, 16<<10, targets)
	f := create(t, c.client(Config{}), "a")
	trims := func(size int64) (n int) {
		t.Helper()
		n -= c.trims()
		if err := f.Truncate(t.Context(), size); err != nil {
			t.Fatal(err)
		}
		return n + c.trims()
	}
	for _, x := range []struct{ size, to, least, most int }{
		{100, 0, width, width},
		{100, 50, 0, 0},
		{3*stripe + 1, 3 * stripe, width, width},
		{3*stripe + 1, 2*stripe + 1, width, width},
		{3 * stripe, stripe - 1, width + 1, 2 * width},
		{100 * stripe, 1, targets, targets},
	} {
		want := randomBytes(uint64(x.size), x.size)
		write(t, f, want, 0)
		if n := trims(int64(x.to)); n < x.least || n > x.most {
			t.Errorf("%d bytes cut to %d: %d TRIMs, want %d to %d", x.size, x.to, n, x.least, x.most)
		}
		if err := f.Truncate(t.Context(), int64(x.size)); err != nil {
			t.Fatal(err)
		}
		clear(want[x.to:])
		check(t, f, want, 1<<20)
		trims(0)
	}
	g, err := c.client(Config{}).Open(t.Context(), f.Inode(), OpenRead|OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(context.Background())
	write(t, g, []byte("far away"), 20*stripe)
	if n := trims(0); n != targets {
		t.Errorf("shared file: %d TRIMs, want %d", n, targets)
	}
}

func (c *model) trims() (n int) {
	for _, s := range c.Stores {
		s.Mu.Lock()
		n += s.Calls[wire.OpTrim]
		s.Mu.Unlock()
	}
	return n
}

// A client may give a truncation up when the metadata service has recorded it and the targets have not carried it out.
// The truncated bytes do not come back between the new end and later writes past it, and these writes stay when others
// open the file.
func TestTruncateThatWasGivenUp(t *testing.T) {
	for _, at := range []wire.Op{wire.OpPrepare, wire.OpTrim} {
		for name, grow := range map[string]func(f *File) error{
			"write": func(f *File) error {
				_, err := f.WriteAt(t.Context(), []byte{0}, 699_999)
				return err
			},
			"extend":   func(f *File) error { return f.Allocate(t.Context(), AllocateExtend, 0, 700_000) },
			"truncate": func(f *File) error { return f.Truncate(t.Context(), 700_000) },
		} {
			t.Run(fmt.Sprintf("at %v, then %s", at, name), func(t *testing.T) { testGivenUp(t, at, grow) })
		}
	}
}

func testGivenUp(t *testing.T, at wire.Op, grow func(*File) error) {
	c := small(t)
	fs := c.client(Config{})
	f := create(t, fs, "a")
	want := randomBytes(1, 600_000)
	write(t, f, want, 0)
	syncFile(t, f)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var gone atomic.Bool
	for _, s := range c.Stores {
		s.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
			if op != at || gone.Load() {
				return 0, nil, false
			}
			cancel()
			return wire.StatusUnavailable, nil, true
		})
	}
	if err := f.Truncate(ctx, 100); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	gone.Store(true)
	want = append(want[:100:100], make([]byte, 699_900)...)
	write(t, f, []byte("later"), 200)
	copy(want[200:], "later")
	if err := grow(f); err != nil {
		t.Fatal(err)
	}
	check(t, f, want, 100_000)
	syncFile(t, f)
	g, err := fs.Open(t.Context(), f.Inode(), OpenRead|OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(context.Background())
	check(t, g, want, 100_000)
}

// forgetful loses the answers to truncations.
type forgetful struct{ *modelMeta }

func (m forgetful) Setattr(ctx context.Context, id rfs.InodeID, set attr.SetAttr) (a attr.Attr, err error) {
	if _, err = m.modelMeta.Setattr(ctx, id, set); err == nil {
		err = rfs.ErrUnavailable
	}
	return a, err
}

// A truncation that failed for all that this client knows, and was recorded, is carried out before the file gets
// longer.
func TestTruncateWhoseAnswerIsLost(t *testing.T) {
	c := small(t)
	f := create(t, c.client(Config{Meta: forgetful{&modelMeta{c: c}}}), "a")
	want := randomBytes(1, 600_000)
	write(t, f, want, 0)
	syncFile(t, f)
	if err := f.Truncate(t.Context(), 100); !errors.Is(err, rfs.ErrUnavailable) {
		t.Fatal(err)
	}
	write(t, f, []byte{0}, 699_999)
	check(t, f, append(want[:100:100], make([]byte, 699_900)...), 100_000)
	if n := len(c.files[f.Inode()].attr.Trims); n > 0 {
		t.Errorf("%d truncations are left", n)
	}
}
