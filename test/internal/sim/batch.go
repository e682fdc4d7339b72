package sim

import (
	"context"
	"errors"
	"io"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
)

// readInBatch reads as a ring does. It splits the range into pieces of the given number of blocks, tries them as one
// batch, and reads each piece that failed on its own. Clients of earlier releases use a plain ReadAt.
func (w *worker) readInBatch(ctx context.Context, f file, p []byte, off int64, blocks int) (n int, err error) {
	h, ok := f.(*client.File)
	if !ok {
		return f.ReadAt(ctx, p, off)
	}
	type piece struct {
		p   []byte
		off int64
		got int
		ok  bool
	}
	var pieces []piece
	for at, size := 0, blocks*rfs.BlockSize; at < len(p); {
		end := min(at+size-(int(off)+at)%size, len(p))
		pieces, at = append(pieces, piece{p: p[at:end], off: off + int64(at)}), end
	}
	w.m.fileSystem.(todays).TryReads(ctx, len(pieces), //nolint:forcetypeassert // it has opened h
		func(i int) (*client.File, []byte, int64) { return h, pieces[i].p, pieces[i].off },
		func(i, got int, ok bool) { pieces[i].got, pieces[i].ok = got, ok })
	for _, x := range pieces {
		w.c.log.Debug("sim: read in a batch", "at", w.name, "off", x.off, "ok", x.ok)
		if !x.ok {
			if x.got, err = h.ReadAt(ctx, x.p, x.off); err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
		}
		if n += x.got; x.got < len(x.p) {
			clear(p[n:])
			return n, io.EOF
		}
	}
	return n, nil
}

// readColumn reads grains that are one stride apart, so that the client prefetches the later ones in batches. It
// pauses near the end, which gives other clients time to overwrite the prefetched grains.
func (w *worker) readColumn(ctx context.Context, i int, f file, off int) error {
	const stride = 4 * perBlock
	for w.batchBlocks(off, 1) > 0 {
		off++
	}
	for off %= stride; off < fileGrains; off += stride {
		if err := w.read(ctx, i, f, off, 1); err != nil {
			return err
		}
		if off/stride == fileGrains/stride-2 {
			pause.For(ctx, millis(w.rng, 300))
		}
	}
	return nil
}

// batchBlocks returns the piece size, in blocks, for a batched read of n grains at off. It returns 0 if the read
// should not be batched.
func (w *worker) batchBlocks(off, n int) int { return (off + n + w.number) % 4 }
