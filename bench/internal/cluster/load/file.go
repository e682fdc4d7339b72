package load

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/syscalls"
)

// A file makes exactly the system calls that IOR and mdtest make. An os.File would add some for Go's poller.
type file struct {
	fd   int
	path string // "": it is not open
	key  uint64 // identifies the file in its stamps
}

// sys makes a system call, and wraps its error with the operation and the path.
func sys(op, path string, call func() error) error {
	if err := syscalls.Again(call); err != nil {
		return &os.PathError{Op: op, Path: path, Err: err}
	}
	return nil
}

func (f *file) open(path string, flags int, key uint64) error {
	return sys("open", path, func() error {
		fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
		if err == nil {
			*f = file{fd, path, key}
		}
		return err
	})
}

func (f *file) close() error {
	path := f.path
	if f.path = ""; path == "" {
		return nil
	}
	if err := unix.Close(f.fd); err != nil {
		return &os.PathError{Op: "close", Path: path, Err: err}
	}
	return nil
}

func (f *file) sync() error { return sys("fsync", f.path, func() error { return unix.Fsync(f.fd) }) }

// forget drops the file from the node's page cache.
func (f *file) forget() { _ = unix.Fadvise(f.fd, 0, 0, unix.FADV_DONTNEED) }

// write stamps b every distance bytes, and writes it at off.
func (f *file) write(b []byte, off int64, distance int) error {
	stamp(b, f.key, off, distance)
	return f.move("write", unix.Pwrite, b, off)
}

// read fills b. Unless want is nil, it compares b with that part of the pattern.
func (f *file) read(b []byte, off int64, want []byte) error {
	if err := f.move("read", unix.Pread, b, off); err != nil || want == nil {
		return err
	}
	if at := firstWrong(b, want, f.key, off); at >= 0 {
		return fmt.Errorf("%s: the block at offset %d is not what was written: %w", f.path, at, rfs.ErrCorrupt)
	}
	return nil
}

func (f *file) move(op string, call func(int, []byte, int64) (int, error), b []byte, off int64) error {
	for len(b) > 0 {
		n, err := call(f.fd, b, off)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err == nil && n == 0:
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return fmt.Errorf("%s %s at offset %d: %w", op, f.path, off, err)
		}
		b, off = b[n:], off+int64(n)
	}
	return nil
}

func stat(path string) (st unix.Stat_t, err error) {
	err = sys("stat", path, func() error { return unix.Stat(path, &st) })
	return st, err
}
