package fsck

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A spill is a list in a temporary file, so it may be larger than memory. The file is unlinked, and disappears when
// the process ends. T must not contain pointers.
type spill[T any] struct {
	file *os.File
	out  *bufio.Writer
	n    int
	mem  []byte
	all  []T // the list, once seal has returned
}

func newSpill[T any](dir string) (*spill[T], error) {
	f, err := os.CreateTemp(dir, "rfs-fsck")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &spill[T]{file: f, out: bufio.NewWriterSize(f, 1<<20)}, nil
}

func (s *spill[T]) add(x *T) error {
	s.n++
	if _, err := s.out.Write(unsafe.Slice((*byte)(unsafe.Pointer(x)), unsafe.Sizeof(*x))); err != nil {
		return fmt.Errorf("write a temporary file: %w (--tmp-dir names a directory with more space)", err)
	}
	return nil
}

// seal finishes the list and maps it into memory. Its elements can then be changed in place.
func (s *spill[T]) seal() (err error) {
	if err = s.out.Flush(); err != nil || s.n == 0 {
		return err
	}
	size := s.n * int(unsafe.Sizeof(*new(T)))
	if s.mem, err = unix.Mmap(int(s.file.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return fmt.Errorf("map a temporary file: %w", err)
	}
	s.all = unsafe.Slice((*T)(unsafe.Pointer(&s.mem[0])), s.n)
	return nil
}

func (s *spill[T]) close() {
	if s == nil {
		return
	}
	if s.mem != nil {
		_ = unix.Munmap(s.mem)
	}
	s.mem, s.all = nil, nil
	_ = s.file.Close()
}
