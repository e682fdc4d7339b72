package vfs

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"rfs/internal/base/testseed"
)

// Random writes, some of repeated words, read like those to a plain slice.
func TestRepeats(t *testing.T) {
	const blocks, size = 32, 32 * DirectAlign
	seed := testseed.Of(t)
	rnd := rand.New(rand.NewPCG(seed, 0))
	below := NewDisk(0)
	r := NewRepeats(below, 1<<40)
	f, err := r.Create("/f")
	if err == nil {
		err = f.Truncate(size)
	}
	if err != nil {
		t.Fatal(err)
	}
	want := make([]byte, size)
	for step := range 20000 {
		off, n := rnd.IntN(size), 1+rnd.IntN(3*DirectAlign)
		switch rnd.IntN(4) {
		case 0: // whole blocks that repeat words
			off, n = off/DirectAlign*DirectAlign, DirectAlign*(1+rnd.IntN(4))
			n = min(n, size-off)
			for at := off; at < off+n; at += DirectAlign {
				repeat(want[at:at+DirectAlign], rnd.Uint64N(3)<<40, 0)
			}
		case 1:
			n = min(n, size-off)
			for i := range n {
				want[off+i] = byte(rnd.Uint32())
			}
		default:
			got := make([]byte, n)
			m, err := f.ReadAt(got, int64(off))
			if m != min(n, size-off) || err != nil && !(errors.Is(err, io.EOF) && m < n) || !bytes.Equal(got[:m], want[off:off+m]) {
				t.Fatalf("step %d: %d bytes at %d: %d, %v", step, n, off, m, err)
			}
			continue
		}
		if m, err := f.WriteAt(want[off:off+n], int64(off)); m != n || err != nil {
			t.Fatal(m, err)
		}
	}
	// A file of repeated words takes nothing below.
	g, err := r.Create("/g")
	if err != nil {
		t.Fatal(err)
	}
	repeat(want, 4711, 0)
	if _, err := g.WriteAt(want[:0], 0); err != nil {
		t.Fatal(err)
	}
	if err := g.Truncate(size); err != nil {
		t.Fatal(err)
	}
	if _, err := g.WriteAt(want, 0); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, size)
	if b, err := ReadFile(below, "/g"); err != nil || !bytes.Equal(b, got) {
		t.Error("bytes below", err)
	}
	if _, err := g.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Error("wrong bytes", err)
	}
}
