package bench

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"rfs/internal/vfs"
)

// This file generates the data for simulated disks (vfs.Repeats). Each block repeats one 8-byte word. No two blocks
// use the same word, so that a misplaced block is detected.

// wordFiles is the number of files.
const wordFiles = 4

// fillWords fills p with the data of the given file at offset off. The length of p must be a multiple of a block.
func fillWords(p []byte, file int, off int64) {
	for len(p) > 0 {
		binary.LittleEndian.PutUint64(p, uint64(file+1)<<56|uint64(off))
		for n := 8; n < vfs.DirectAlign; n *= 2 {
			copy(p[n:vfs.DirectAlign], p[:n])
		}
		p, off = p[vfs.DirectAlign:], off+vfs.DirectAlign
	}
}

func wordFile(dir string, i int) string { return filepath.Join(dir, fmt.Sprint("data.", i)) }

// writeWords writes the files, of mib MiB each.
func writeWords(ctx context.Context, dir string, mib int) error {
	g, ctx := errgroup.WithContext(ctx)
	for i := range wordFiles {
		g.Go(func() error {
			f, err := os.Create(wordFile(dir, i))
			if err != nil {
				return err
			}
			defer f.Close()
			p := make([]byte, 1<<20)
			for at := range int64(mib) {
				fillWords(p, i, at<<20)
				if _, err := f.WriteAt(p, at<<20); err != nil {
					return err
				}
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
			}
			return f.Sync()
		})
	}
	return g.Wait()
}

// checkWords reads some random parts of the files, and compares them with what was written.
func checkWords(dir string, mib int) error {
	got, want := make([]byte, 1<<20), make([]byte, 1<<20)
	for i := range wordFiles {
		f, err := os.Open(wordFile(dir, i))
		if err != nil {
			return err
		}
		defer f.Close()
		for range min(mib, 100) {
			at := rand.Int64N(int64(mib)) << 20
			fillWords(want, i, at)
			if _, err := f.ReadAt(got, at); err != nil {
				return err
			}
			if !bytes.Equal(got, want) {
				return fmt.Errorf("%s has wrong bytes at %d", f.Name(), at)
			}
		}
	}
	return nil
}
