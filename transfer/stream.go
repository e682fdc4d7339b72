package transfer

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"sync"
	"time"

	"rfs"
	"rfs/client"
)

// A stream moves the bytes of one file from its source to its copy, a chunk at a time, and sums them up. Put, Get and a
// Staging all copy by it, and verify by one without a copy.
type stream struct {
	in  io.ReaderAt
	out io.WriterAt // nil: the bytes are only summed
	c   *Copier     // hears of the bytes that are written
	off int64       // the bytes before it are in sum
	sum hash.Hash   // SHA-256

	buf   []byte
	small *[smallFile + 1]byte // from smallBuffers, if buf is a part of it
}

// smallBuffers has buffers for smallFile bytes and one more.
var smallBuffers = sync.Pool{New: func() any { return new([smallFile + 1]byte) }}

// newStream returns a stream for a file of about size bytes. The caller frees it.
func newStream(c *Copier, out io.WriterAt, in io.ReaderAt, size int64) *stream {
	s := &stream{in: in, out: out, c: c, sum: sha256.New()}
	if size > smallFile {
		s.buf = make([]byte, min(size+1, chunk)) // one more byte shows the end
	} else {
		s.small = smallBuffers.Get().(*[smallFile + 1]byte)
		s.buf = s.small[:size+1]
	}
	return s
}

func (s *stream) free() {
	if s.small != nil {
		smallBuffers.Put(s.small)
	}
}

// hex returns the sum of the bytes so far.
func (s *stream) hex() string { return hex.EncodeToString(s.sum.Sum(nil)) }

// copy copies the bytes up to the offset end, or to the end of the source if that comes first.
func (s *stream) copy(ctx context.Context, end int64) error { return s.move(ctx, s.out, s.in, end) }

// resume skips the first n bytes, which an earlier try has copied. It reads them for the sum, from the source or from the copy.
func (s *stream) resume(ctx context.Context, from io.ReaderAt, n int64) error {
	if err := s.move(ctx, nil, from, n); err != nil {
		return err
	}
	if s.off < n {
		return io.ErrUnexpectedEOF
	}
	s.c.moved(0, n)
	return nil
}

func (s *stream) move(ctx context.Context, out io.WriterAt, in io.ReaderAt, end int64) error {
	for s.off < end {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := in.ReadAt(s.buf[:min(int64(len(s.buf)), end-s.off)], s.off)
		if out != nil && n > 0 {
			if _, err := out.WriteAt(s.buf[:n], s.off); err != nil {
				return err
			}
			s.c.moved(0, int64(n))
		}
		s.sum.Write(s.buf[:n])
		s.off += int64(n)
		if err == io.EOF || err == nil && n == 0 {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var zeroChunk = make([]byte, 64<<10)

// hole skips a hole of the source that ends at the offset end.
func (s *stream) hole(ctx context.Context, end int64) error {
	for s.off < end && ctx.Err() == nil {
		n := min(end-s.off, int64(len(zeroChunk)))
		s.sum.Write(zeroChunk[:n])
		s.off += n
		s.c.moved(0, n)
	}
	return ctx.Err()
}

// sumOf returns the SHA-256 of the first size bytes of a file, in hex.
func sumOf(ctx context.Context, f io.ReaderAt, size int64) (string, error) {
	s := newStream(nil, nil, f, size)
	defer s.free()
	err := s.copy(ctx, size)
	return s.hex(), err
}

// compareSums returns ErrMismatch if the sum of a copy is not the one that it should have.
func compareSums(have, want string) error {
	if have != want {
		return fmt.Errorf("SHA-256 is %.16s, want %.16s: %w", have, want, ErrMismatch)
	}
	return nil
}

// A remote is an open file of rfs, for a stream. It counts its reads and writes for the statistics of jobs.
type remote struct {
	ctx context.Context
	c   *Copier
	f   *client.File
}

func (r remote) ReadAt(p []byte, off int64) (int, error) {
	began := time.Now()
	n, err := r.f.ReadAt(r.ctx, p, off)
	r.c.did("read", n, began)
	return n, err
}

func (r remote) WriteAt(p []byte, off int64) (int, error) {
	defer r.c.did("write", len(p), time.Now())
	return r.f.WriteAt(r.ctx, p, off)
}

// read opens a file of rfs, and has a stream copy it from where that stands to its end.
func (c *Copier) read(ctx context.Context, ino rfs.InodeID, s *stream) error {
	f, err := c.FS.Open(ctx, ino, client.OpenRead)
	if err != nil {
		return err
	}
	s.in = remote{ctx, c, f}
	return errors.Join(s.copy(ctx, math.MaxInt64), f.Close(context.WithoutCancel(ctx)))
}

// readSum reads a file of rfs that should have size bytes. It returns how many it has, and their SHA-256 in hex.
func (c *Copier) readSum(ctx context.Context, ino rfs.InodeID, size int64) (n int64, sum string, err error) {
	s := newStream(c, nil, nil, size)
	defer s.free()
	err = c.read(ctx, ino, s)
	return s.off, s.hex(), err
}
