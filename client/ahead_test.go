package client

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// A program reads long pieces of more files than there is memory to read ahead. No read waits for memory that the
// other files hold.
func TestReadAheadWithLittleMemory(t *testing.T) {
	const size, piece = 4 << 20, 1 << 20
	for seed := range testseed.Steps[uint64](1, 20) {
		synctest.Test(t, func(t *testing.T) {
			c := newModel(t, 4, 2, 64<<10, 16<<10, 12)
			for _, s := range c.Stores {
				s.Take(wire.OpRead, fast)
			}
			fs := c.client(Config{Memory: 8 << 20})
			data := randomBytes(seed, size)
			var files []*File
			for i := range 8 {
				f := create(t, fs, fmt.Sprint(i))
				write(t, f, data, 0)
				syncFile(t, f)
				files = append(files, f)
			}
			random, p := rand.New(rand.NewPCG(seed, 0)), make([]byte, piece)
			for range testseed.Steps(150, 300) {
				off := random.Int64N(size - piece)
				if _, err := files[random.IntN(len(files))].ReadAt(t.Context(), p, off); err != nil || !bytes.Equal(p, data[off:off+piece]) {
					t.Errorf("seed %d: a read at %d: %v", seed, off, err)
				}
			}
		})
	}
}

// Threads go through their own parts of one mapping, and one of them overwrites bytes that another has read ahead.
func TestThreadsOfOneHandleReadAhead(t *testing.T) {
	const threads, part, piece = 8, 1 << 20, 16 << 10
	synctest.Test(t, func(t *testing.T) {
		fs := newModel(t, 4, 2, 64<<10, 16<<10, 12).client(Config{})
		f, data, p := create(t, fs, "f"), randomBytes(1, threads*part), make([]byte, piece)
		write(t, f, data, 0)
		syncFile(t, f)
		for at := int64(0); at < part; at += piece {
			if off := 3*part + at; at == part/2 {
				data[off]++
				write(t, f, data[off:][:1], off)
				syncFile(t, f)
			}
			for _, i := range [threads]int64{0, 5, 2, 7, 1, 4, 6, 3} {
				if _, err := f.ReadAt(t.Context(), p, i*part+at); err != nil || !bytes.Equal(p, data[i*part+at:][:piece]) {
					t.Fatalf("thread %d at %d: %v", i, at, err)
				}
			}
		}
		if hits, reads := fs.counts.Hits.Load(), int64(threads*part/piece); hits < reads*8/10 {
			t.Errorf("%d of %d reads were read ahead", hits, reads)
		}
	})
}

func TestHandlesShareTheReadAheadOfPages(t *testing.T) {
	const size, piece = 4 << 20, 16 << 10
	synctest.Test(t, func(t *testing.T) {
		fs := newModel(t, 4, 2, 64<<10, 16<<10, 12).client(Config{})
		f, data, p := create(t, fs, "f"), randomBytes(1, size), make([]byte, piece)
		write(t, f, data, 0)
		syncFile(t, f)
		var ranks []*File
		for range 4 {
			r, err := fs.Open(t.Context(), f.Inode(), OpenRead)
			if err != nil {
				t.Fatal(err)
			}
			ranks = append(ranks, r)
		}
		for i := range size / piece {
			_, _, err := ranks[i%len(ranks)].ReadPages(t.Context(), p, int64(i*piece))
			if err != nil || !bytes.Equal(p, data[i*piece:][:piece]) {
				t.Fatalf("piece %d: %v", i, err)
			}
		}
		if hits := fs.counts.Hits.Load(); hits < size/piece*9/10 {
			t.Errorf("%d of %d reads were read ahead", hits, size/piece)
		}
	})
}
