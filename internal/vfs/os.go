package vfs

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// OS is the operating system's file system.
var OS FS = osFS{}

// NewOS returns the operating system's file system, with other options for its queues than OS has.
func NewOS(o QueueOptions) FS { return osFS{o} }

type osFS struct{ queue QueueOptions }

func (osFS) Create(name string) (File, error) {
	return openOS(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (osFS) Open(name string, m Mode) (File, error) {
	return openOS(name, [...]int{ReadOnly: os.O_RDONLY, ReadWrite: os.O_RDWR, Direct: os.O_RDWR | unix.O_DIRECT}[m])
}

func openOS(name string, flag int) (File, error) {
	f, err := os.OpenFile(name, flag, 0o640)
	if err != nil {
		return nil, err
	}
	return &osFile{File: f, fd: int(f.Fd())}, nil
}

func (osFS) Mkdir(name string) error               { return os.MkdirAll(name, 0o700) }
func (osFS) Remove(name string) error              { return os.Remove(name) }
func (osFS) Rename(oldname, newname string) error  { return os.Rename(oldname, newname) }
func (osFS) Stat(name string) (os.FileInfo, error) { return os.Stat(name) }

func (osFS) List(dir string) ([]string, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(-1)
	slices.Sort(names)
	return names, err
}

func (osFS) SyncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Lock uses flock(2), whose lock belongs to the open file. So it also excludes other opens in this process, and is
// released even if the process crashes.
func (osFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o640)
	if err != nil {
		return nil, err
	}
	if err := sys("flock", name, func() error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (osFS) Usage(dir string) (Usage, error) {
	var st unix.Statfs_t
	if err := sys("statfs", dir, func() error { return unix.Statfs(dir, &st) }); err != nil {
		return Usage{}, err
	}
	inMemory := st.Type == unix.TMPFS_MAGIC || st.Type == unix.RAMFS_MAGIC
	return Usage{
		Total:    int64(st.Blocks) * st.Bsize,
		Avail:    int64(st.Bavail) * st.Bsize,
		Sparse:   inMemory,
		InMemory: inMemory,

		SerialWrites: st.Type == unix.EXT4_SUPER_MAGIC && !host.KernelFrom(6, 3),
	}, nil
}

var bootID = sync.OnceValue(func() string { return readBootID("/proc/sys/kernel/random/boot_id") })

// readBootID returns the kernel's ID for this boot. If a container hides or empties the file, it returns a random ID,
// so that each restart of the process counts as a reboot.
func readBootID(path string) string {
	b, _ := os.ReadFile(path)
	return cmp.Or(strings.TrimSpace(string(b)), "unknown-"+rand.Text())
}

func (osFS) BootID() string { return bootID() }
func (osFS) Pebble() vfs.FS { return vfs.Default }

// NodeOf returns the NUMA node of the disk that holds dir.
func NodeOf(fsys FS, dir string) host.NUMANode {
	if st := sysStat(fsys, dir); st != nil {
		return host.NodeOfDevice(st.Dev)
	}
	return host.AnyNode
}

type osFile struct {
	*os.File
	fd   int
	pins atomic.Int32 // counts the calls that use fd directly; Close adds the constant closing
}

const closing = 1 << 30

// pin keeps the descriptor open until unpin, so that its number cannot pass to another file. It fails after Close.
func (f *osFile) pin() bool {
	for {
		if n := f.pins.Load(); n >= closing || f.pins.CompareAndSwap(n, n+1) {
			return n < closing
		}
	}
}

func (f *osFile) unpin() {
	if f.pins.Add(-1) == closing {
		_ = f.File.Close() // the caller of Close has gone
	}
}

// Close leaves a pinned descriptor to the last unpin. It does not wait for that, because the disk may hang.
func (f *osFile) Close() error {
	if f.pins.Or(closing)&^closing != 0 {
		return nil
	}
	return f.File.Close()
}

// control runs system calls on the descriptor, whose number cannot pass to another file meanwhile.
func (f *osFile) control(op string, call func(fd int) error) error {
	if !f.pin() {
		return &os.PathError{Op: op, Path: f.Name(), Err: os.ErrClosed}
	}
	defer f.unpin()
	return sys(op, f.Name(), func() error { return call(f.fd) })
}

// readCached reads as much as it can without waiting for the disk, and returns the number of bytes. f is pinned.
func (f *osFile) readCached(p []byte, off int64) int {
	n, _ := unix.Preadv2(f.fd, [][]byte{p}, off, unix.RWF_NOWAIT)
	return max(n, 0)
}

// NoReadAhead tells the kernel to read only the pages of f that are asked for.
func NoReadAhead(f File) {
	switch f := f.(type) {
	case *cachedFile:
		f.mu.Lock()
		defer f.mu.Unlock()
		f.noReadAhead = true
		NoReadAhead(f.open)
	case *guardedFile:
		NoReadAhead(f.File)
	case *osFile:
		_ = f.control("fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_RANDOM) }) // only advice
	}
}

func (f *osFile) Sync() error { return f.control("fdatasync", unix.Fdatasync) }

func (f *osFile) Allocate(off, n int64) error {
	err := f.control("fallocate", func(fd int) error { return unix.Fallocate(fd, 0, off, n) })
	if errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.ENOSYS) {
		size, serr := f.Size()
		if serr != nil || size >= off+n {
			return serr
		}
		return f.Truncate(off + n)
	}
	return err
}

func (f *osFile) Size() (int64, error) {
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

// sys makes a system call, retries it after EINTR, and wraps its error.
func sys(op, name string, call func() error) error {
	for {
		if err := call(); err == nil {
			return nil
		} else if !errors.Is(err, unix.EINTR) {
			return &os.PathError{Op: op, Path: name, Err: err}
		}
	}
}
