package demo

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"

	"rfs"
	"rfs/bench"
)

// A bigFile is a test file whose content is cheap to generate and verify, so that the measured rates are those of
// rfs. It repeats one random MiB, but stamps each block with its offset, so that a misplaced block is detected.
type bigFile struct {
	path  string
	size  int64
	piece []byte
}

const pieceSize = 1 << 20

// newBigFile describes a file. Files of different seeds have no block in common.
func newBigFile(path string, size int64, seed byte) *bigFile {
	f := &bigFile{path, size, make([]byte, pieceSize)}
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(f.piece) // it never fails
	return f
}

// eachPiece calls do with the bytes of the file, in order.
func (f *bigFile) eachPiece(ctx context.Context, p bench.Progress, do func(piece []byte) error) error {
	for off := int64(0); off < f.size && ctx.Err() == nil; off += pieceSize {
		for in := int64(0); in < pieceSize; in += rfs.BlockSize {
			binary.LittleEndian.PutUint64(f.piece[in:], uint64(off+in))
		}
		n := min(pieceSize, f.size-off)
		if err := do(f.piece[:n]); err != nil {
			return fmt.Errorf("%s, in the MiB from byte %d: %w", f.path, off, err)
		}
		p(0, n)
	}
	p(1, 0)
	return context.Cause(ctx)
}

// write makes the file, and syncs it.
func (f *bigFile) write(ctx context.Context, p bench.Progress) error {
	out, err := os.Create(f.path)
	if err != nil {
		return err
	}
	err = f.eachPiece(ctx, p, func(piece []byte) error {
		_, err := out.Write(piece)
		return err
	})
	return errors.Join(err, out.Sync(), out.Close())
}

// verify compares each byte of the file.
func (f *bigFile) verify(ctx context.Context, p bench.Progress) error {
	in, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer in.Close()
	have := make([]byte, pieceSize)
	err = f.eachPiece(ctx, p, func(want []byte) error {
		_, err := io.ReadFull(in, have[:len(want)])
		if err == nil && !bytes.Equal(have[:len(want)], want) {
			return bench.ErrMismatch
		}
		return err
	})
	if err != nil {
		return err
	}
	if more, _ := in.Read(have); more > 0 {
		return fmt.Errorf("%s has more than %d bytes: %w", f.path, f.size, bench.ErrMismatch)
	}
	return nil
}
