package sweep

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// A file is an open file, accessed as Point.Way specifies. A program either reads or writes it, never both.
type file interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

var errUnsupported = errors.New("the file system does not offer this way")

func (p Point) flags() int {
	flags := map[string]int{truncate: unix.O_TRUNC, appending: unix.O_APPEND, direct: unix.O_DIRECT}[p.Open]
	if p.writes() {
		flags |= unix.O_CREAT
	}
	switch {
	case p.Open == readWrite, p.writes() && p.Way == mapping:
		flags |= unix.O_RDWR
	case p.writes():
		flags |= unix.O_WRONLY
	}
	return flags
}

// open opens a file in the mode and the way of the point.
func (p Point) open(path string) (file, error) {
	osFile, err := os.OpenFile(path, p.flags(), 0o644)
	if p.Open == direct && errors.Is(err, unix.EINVAL) {
		return nil, errUnsupported
	} else if err != nil {
		return nil, err
	}
	var f file = osFile
	if p.Open == appending {
		f = appender{osFile}
	}
	if p.Way == syscalls {
		return f, nil
	}
	var st unix.Stat_t
	switch err = unix.Fstat(int(osFile.Fd()), &st); {
	case err != nil:
	case p.Way == stdio:
		f = &buffered{file: f, fd: int(osFile.Fd()), size: int(st.Blksize)}
	default:
		f, err = p.mapFile(osFile, st.Size)
	}
	if err != nil {
		return nil, errors.Join(err, osFile.Close())
	}
	return f, nil
}

// An appender writes at the end of the file, whatever the offset is.
type appender struct{ *os.File }

func (a appender) WriteAt(b []byte, _ int64) (int, error) { return a.Write(b) }

// buffered imitates a language runtime's buffered I/O, with a buffer of st_blksize as in Python. A read that misses
// fills the buffer, consecutive writes are coalesced, and a call at least as large as the buffer bypasses it.
type buffered struct {
	file
	fd, size int
	buf      []byte // the buffered data, which starts at file offset off
	off      int64
	dirty    bool
}

// spare is the buffer that all files reuse. Allocating one for each file would measure the garbage collector.
var spare []byte

func (f *buffered) restart(off int64) {
	if cap(spare) < f.size {
		spare = make([]byte, f.size)
	}
	f.buf, f.off = spare[:0], off
}

func (f *buffered) ReadAt(b []byte, off int64) (int, error) {
	if len(b) >= f.size {
		return f.file.ReadAt(b, off)
	}
	for done := 0; done < len(b); {
		at := off + int64(done)
		if at < f.off || at >= f.off+int64(len(f.buf)) {
			f.restart(at)
			switch n, err := unix.Pread(f.fd, f.buf[:f.size], at); { // ReadAt would call again at the end of the file
			case errors.Is(err, unix.EINTR):
			case err != nil:
				return done, err
			case n == 0:
				return done, io.EOF
			default:
				f.buf = f.buf[:n]
			}
		}
		done += copy(b[done:], f.buf[at-f.off:])
	}
	return len(b), nil
}

func (f *buffered) WriteAt(b []byte, off int64) (int, error) {
	if !f.dirty || off != f.off+int64(len(f.buf)) || len(f.buf)+len(b) > f.size {
		if err := f.flush(); err != nil {
			return 0, err
		}
		f.restart(off)
	}
	if len(b) >= f.size {
		return f.file.WriteAt(b, off)
	}
	f.buf, f.dirty = append(f.buf, b...), true
	return len(b), nil
}

func (f *buffered) flush() (err error) {
	if f.dirty {
		_, err = f.file.WriteAt(f.buf, f.off)
	}
	f.dirty = false
	return err
}

func (f *buffered) Close() error { return errors.Join(f.flush(), f.file.Close()) }

// mapped is a shared mapping of a whole file.
type mapped struct {
	file *os.File
	mem  []byte
}

func (p Point) mapFile(f *os.File, size int64) (file, error) {
	prot := unix.PROT_READ
	if p.flags()&unix.O_RDWR != 0 {
		prot |= unix.PROT_WRITE
	}
	if size < p.Size {
		if !p.writes() {
			return nil, io.ErrUnexpectedEOF
		}
		if err := f.Truncate(p.Size); err != nil {
			return nil, err
		}
	}
	mem, err := unix.Mmap(int(f.Fd()), 0, int(p.Size), prot, unix.MAP_SHARED)
	if errors.Is(err, unix.ENODEV) {
		return nil, errUnsupported
	}
	return mapped{f, mem}, os.NewSyscallError("mmap", err)
}

func (m mapped) ReadAt(b []byte, off int64) (int, error)  { return copy(b, m.mem[off:]), nil }
func (m mapped) WriteAt(b []byte, off int64) (int, error) { return copy(m.mem[off:], b), nil }
func (m mapped) Close() error                             { return errors.Join(unix.Munmap(m.mem), m.file.Close()) }
