package bench

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"syscall"

	"rfs"
	"rfs/internal/mountapi/ring"
)

// A stream holds the file and the buffer for the jobs of the ring benchmark. With a ring, the buffer is a shared
// region.
type stream struct {
	*os.File
	buffer []byte
	blocks int64 // file size in 4 KiB blocks
	ring   *ring.Ring
	to     ring.Request // request template with the file and the region
}

// streamStep returns a step that calls do for each part, and syncs the file at the end.
func streamStep(flags int, byRing bool, do func(s *stream, i int) error) func(rank) (task, error) {
	return func(p rank) (task, error) {
		f, err := os.OpenFile(p.named("stream", 0), flags, 0o644)
		if err != nil {
			return task{}, err
		}
		s := &stream{File: f, buffer: touched(1 << 20)}
		size, err := f.Seek(0, io.SeekEnd)
		if s.blocks = size / rfs.BlockSize; err == nil && byRing {
			err = s.connect()
		}
		return task{do: func(i int) error { return do(s, i) }, end: func() error { return errors.Join(f.Sync(), f.Close()) }}, err
	}
}

// connect gives the stream a ring, until the process ends.
func (s *stream) connect() error {
	session, err := ring.Connect(int(s.Fd()))
	if err != nil {
		return err
	}
	region, err := session.NewRegion(wideDepth * len(s.buffer))
	if err != nil {
		return err
	}
	s.buffer, s.to.Region = withoutZeros(region.Bytes)[:len(s.buffer)], region.ID
	if s.ring, err = session.NewRing(ringDepth); err == nil {
		s.to.File, err = session.Bind(int(s.Fd()))
	}
	return err
}

func (s *stream) request(op uint8, n int, off int64) ring.Request {
	q := s.to
	q.Op, q.Length, q.Offset = op, uint32(n), uint64(off)
	return q
}

// move reads or writes the first n bytes of the buffer.
func (s *stream) move(op uint8, n int, off int64) (err error) {
	switch {
	case s.ring != nil:
		c, err := s.ring.Do(s.request(op, n, off))
		return cmp.Or(err, moved(c, n))
	case op == ring.Write:
		_, err = s.WriteAt(s.buffer[:n], off)
	default:
		_, err = s.ReadAt(s.buffer[:n], off)
	}
	return err
}

func moved(c ring.Completion, want int) error {
	switch {
	case c.Result == int64(want):
		return nil
	case c.Result < 0 && !c.SentBack():
		return syscall.Errno(-c.Result)
	}
	return fmt.Errorf("a request of %d bytes has the result %d", want, c.Result)
}

func (s *stream) anyBlock() int64 { return rand.Int64N(s.blocks) * rfs.BlockSize }

func (s *stream) write(i int) error { return s.move(ring.Write, 1<<20, int64(i)<<20) }
func (s *stream) read(i int) error  { return s.move(ring.Read, 1<<20, int64(i)<<20) }
func (s *stream) lone(int) error    { return s.move(ring.Read, rfs.BlockSize, s.anyBlock()) }

// wideDepth is the number of long reads that wide submits together.
const wideDepth = 8

// wide queues the read of MiB i. After each wideDepth of them, and at the end of the file, it waits for all.
func (s *stream) wide(i int) error {
	q := s.request(ring.Read, 1<<20, int64(i)<<20)
	q.At = uint64(i%wideDepth) << 20
	s.ring.Add(q)
	if n := i%wideDepth + 1; n == wideDepth || int64(i+1)<<20 >= s.blocks*rfs.BlockSize {
		return s.await(n, 1<<20)
	}
	return nil
}

// deep fills the ring with reads, and waits for half of them.
func (s *stream) deep(i int) error {
	for n := i * ringDepth / 2; s.ring.Pending() < ringDepth; n++ {
		q := s.request(ring.Read, rfs.BlockSize, s.anyBlock())
		q.At = uint64(n * rfs.BlockSize % len(s.buffer))
		s.ring.Add(q)
	}
	return s.await(ringDepth/2, rfs.BlockSize)
}

// await submits the queued requests, and takes n completions of size bytes each.
func (s *stream) await(n, size int) error {
	s.ring.Submit()
	err := s.ring.Wait(n)
	for ; n > 0 && err == nil; n-- {
		c, _ := s.ring.Next()
		err = moved(c, size)
	}
	return err
}
