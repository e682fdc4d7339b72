package diskcache

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A Dir is a directory that one store uses exclusively until Close. Only one goroutine calls its methods.
type Dir interface {
	List() ([]string, error)
	// Create creates a file, which must not exist yet.
	Create(name string) (File, error)
	Open(name string) (File, error)
	Remove(name string) error
	io.Closer
}

// A File is an open file. ReadAt may be called from any goroutine, also during and after Close.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Size() (int64, error)
}

// ErrInUse means that another store has locked the directory.
var ErrInUse = errors.New("another mount uses it: give each mount a cache_dir of its own")

// PrivatePath returns the directory that Private makes in parent.
func PrivatePath(parent string) string {
	return filepath.Join(parent, fmt.Sprint("rfs-cache-", os.Geteuid()))
}

// Private opens and locks a subdirectory of parent that only this user can enter, creating it if necessary. It does
// not create parent, whose disk may not be mounted yet. Other users may be able to rename entries in parent, so all
// files are opened relative to the directory's descriptor.
func Private(parent string) (Dir, error) {
	path := PrivatePath(parent)
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	d := osDir{f}
	if err := d.lock(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return d, nil
}

type osDir struct{ *os.File }

func (d osDir) lock() error {
	var st unix.Stat_t
	if err := unix.Fstat(int(d.Fd()), &st); err != nil {
		return err
	}
	if int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0 {
		return fmt.Errorf("it has the owner %d and the mode %04o, so that others can read or change the cache: remove it", st.Uid, st.Mode&0o7777)
	}
	err := unix.Flock(int(d.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrInUse
	}
	return err
}

func (d osDir) List() ([]string, error) {
	if _, err := d.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	return d.Readdirnames(-1)
}

func (d osDir) Create(name string) (File, error) { return d.open(name, unix.O_CREAT|unix.O_EXCL) }
func (d osDir) Open(name string) (File, error)   { return d.open(name, 0) }

func (d osDir) open(name string, flags int) (File, error) {
	path := filepath.Join(d.Name(), name)
	fd, err := unix.Openat(int(d.Fd()), name, flags|unix.O_RDWR|unix.O_NOFOLLOW|unix.O_NOATIME|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	// This hint doubles the kernel's read-ahead, which is often smaller than a piece.
	_ = unix.Fadvise(fd, 0, 0, unix.FADV_SEQUENTIAL)
	return osFile{os.NewFile(uintptr(fd), path)}, nil
}

func (d osDir) Remove(name string) error {
	if err := unix.Unlinkat(int(d.Fd()), name, 0); err != nil {
		return &os.PathError{Op: "remove", Path: filepath.Join(d.Name(), name), Err: err}
	}
	return nil
}

type osFile struct{ *os.File }

func (f osFile) Size() (int64, error) { return f.Seek(0, io.SeekEnd) }
