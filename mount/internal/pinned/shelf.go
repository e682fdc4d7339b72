package pinned

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// ShelfSize is the capacity of one shelf, in bytes.
const ShelfSize = 512 << 10

var pageSize = os.Getpagesize()

// A Pipe holds the two descriptors of a non-blocking pipe.
type Pipe struct{ Out, In int }

// NewPipe returns a pipe that holds size bytes in whole pages.
func NewPipe(size int) (Pipe, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return Pipe{}, fmt.Errorf("make a pipe: %w", err)
	}
	p := Pipe{Out: fds[0], In: fds[1]}
	if _, err := unix.FcntlInt(uintptr(p.In), unix.F_SETPIPE_SZ, size); err != nil {
		p.Close()
		return Pipe{}, fmt.Errorf("make a pipe of %d KiB (see the sysctls fs.pipe-*): %w", size>>10, err)
	}
	return p, nil
}

// MoveTo splices n bytes to another pipe, without copying them. It fails if it moves fewer.
func (p Pipe) MoveTo(to *Pipe, n int) (int, error) {
	moved, err := unix.Splice(p.Out, nil, to.In, nil, n, unix.SPLICE_F_NONBLOCK)
	if err == nil && int(moved) < n {
		err = io.ErrShortWrite
	}
	return max(int(moved), 0), err
}

// Close closes the pipe, which releases its page references.
func (p Pipe) Close() {
	_, _ = unix.Close(p.Out), unix.Close(p.In)
}

// A shelf is a pipe with references to pages. Nothing is taken out of it: it is closed as a whole.
type shelf struct {
	pipe      Pipe
	made      time.Time
	born      int              // the clock tick in which it was filled
	pages     []*page          // in pipe order, including pages that are no longer watched
	spareKeys []pageKey        // instead of pages, on a shelf of spares
	size      int              // bytes in the pipe
	watched   int              // how many of the pages are still watched
	shares    []int            // the shares (see Watch.Write) that its pages count against
	copies    *[ShelfSize]byte // backing memory of page.was; pooled
}

var shelfCopies = sync.Pool{New: func() any { return new([ShelfSize]byte) }}

func (s *shelf) freeBytes() int { return ShelfSize - (len(s.pages)+len(s.spareKeys))*pageSize }

func (s *shelf) noteShare(share int) {
	if !slices.Contains(s.shares, share) {
		s.shares = append(s.shares, share)
	}
}

// A lens reads the present bytes of pages on shelves. It duplicates the references with tee(2), and reads the
// duplicates.
type lens struct {
	pipe Pipe
	null int // /dev/null, to discard unwanted duplicates without copying
	buf  []byte
}

func newLens() (*lens, error) {
	pipe, err := NewPipe(ShelfSize)
	if err != nil {
		return nil, err
	}
	null, err := unix.Open(os.DevNull, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		pipe.Close()
		return nil, fmt.Errorf("open %s: %w", os.DevNull, err)
	}
	return &lens{pipe, null, make([]byte, ShelfSize)}, nil
}

// read returns the bytes [from, to) of a shelf. They are valid until the next call.
func (l *lens) read(s *shelf, from, to int) ([]byte, error) {
	b := l.buf[:to-from]
	err := l.focus(s, from, to)
	if err == nil {
		var n int
		if n, err = unix.Read(l.pipe.Out, b); err == nil && n < len(b) {
			err = io.ErrUnexpectedEOF
		}
	}
	if err != nil {
		_ = l.skip(ShelfSize) // the next call must find the pipe empty
		return nil, fmt.Errorf("read pages of a mapping from their pipe: %w", err)
	}
	return b, nil
}

// duplicate puts references to the bytes [from, to) of a shelf into a pipe, and returns how many bytes they cover.
func (l *lens) duplicate(s *shelf, from, to int, into *Pipe) (n int, err error) {
	if err = l.focus(s, from, to); err == nil {
		n, err = l.pipe.MoveTo(into, to-from)
	}
	if err != nil {
		_ = l.skip(ShelfSize) // the next call must find the pipe empty
	}
	return n, err
}

// focus fills the lens's pipe with the bytes [from, to) of a shelf.
func (l *lens) focus(s *shelf, from, to int) error {
	if _, err := unix.Tee(s.pipe.Out, l.pipe.In, to, unix.SPLICE_F_NONBLOCK); err != nil {
		return err
	}
	return l.skip(from)
}

// skip discards n bytes. A signal interrupts splice(2) even in non-blocking mode.
func (l *lens) skip(n int) error {
	for n > 0 {
		k, err := unix.Splice(l.pipe.Out, nil, l.null, nil, n, unix.SPLICE_F_NONBLOCK)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		n -= max(int(k), 0)
	}
	return nil
}

func (l *lens) close() {
	l.pipe.Close()
	_ = unix.Close(l.null)
}
