package access

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/syscalls"
	"rfs/raftmeta/attr"
)

// mounted is a volume on a mount. The kernel checks the permissions.
type mounted struct{ root *Root }

// FactsOfInfo returns the facts of a local file.
func FactsOfInfo(info fs.FileInfo) Facts {
	st := StatOf(info)
	return Facts{FileID{st.Dev, st.Ino}, st.Mode, st.Uid, st.Gid, uint32(st.Nlink), uint32(st.Rdev), st.Blocks*512 < st.Size, false, st.Size, Nano(st.Atim), Nano(st.Mtim), st.Ctim.Nano()}
}

// in calls do with the path's parent directory and its last name.
func (m mounted) in(name string, do func(dir *Folder, name string) error) error {
	dir, name, err := m.root.Enter(name)
	if err != nil {
		return err
	}
	defer m.root.Leave(dir)
	return do(dir, name)
}

// at opens a path with O_PATH and calls do with the file.
func (m mounted) at(name string, do func(*os.File) error) error {
	return m.in(name, func(dir *Folder, name string) error {
		f, err := dir.OpenFile(name, unix.O_PATH|unix.O_NOFOLLOW, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		return do(f)
	})
}

func (m mounted) Lstat(_ context.Context, name string) (f Facts, err error) {
	err = m.in(name, func(dir *Folder, name string) error {
		info, err := dir.Lstat(name)
		if err == nil {
			f = FactsOfInfo(info)
		}
		return err
	})
	return f, err
}

func (m mounted) List(ctx context.Context, dir string) (map[string]Facts, error) {
	f, err := OpenDir(m, dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	all := make(map[string]Facts, len(names))
	for _, name := range names {
		if x, failed := m.Lstat(ctx, path.Join(dir, name)); !IsMissing(failed) {
			all[name], err = x, cmp.Or(err, failed)
		}
	}
	return all, err
}

func (m mounted) Readlink(_ context.Context, name string) (string, error) {
	return m.root.Readlink(name)
}

func (m mounted) Xattrs(_ context.Context, name string) (all map[string][]byte, err error) {
	err = m.at(name, func(f *os.File) (err error) {
		all, err = xattrsOf(f)
		return err
	})
	return all, err
}

func (m mounted) Open(_ context.Context, name string) (f File, err error) {
	err = m.in(name, func(dir *Folder, name string) error {
		file, _, err := dir.OpenRegular(name)
		f = MountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) Create(_ context.Context, name string) (f File, err error) {
	err = m.in(name, func(dir *Folder, name string) error {
		file, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		f = MountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) Edit(_ context.Context, name string) (f File, err error) {
	err = m.in(name, func(dir *Folder, name string) error {
		file, err := dir.OpenPart(name)
		f = MountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) Mknod(_ context.Context, name string, spec attr.MknodSpec) error {
	return m.at(path.Dir(name)+"/.", func(dir *os.File) error {
		switch fd, name := int(dir.Fd()), path.Base(name); spec.Mode & attr.TypeMask {
		case attr.TypeDir:
			return unix.Mkdirat(fd, name, spec.Mode&^attr.TypeMask)
		case attr.TypeLink:
			return unix.Symlinkat(spec.Target, fd, name)
		default:
			return unix.Mknodat(fd, name, spec.Mode, int(spec.Rdev))
		}
	})
}

func (m mounted) Link(_ context.Context, old, name string) error { return m.root.Link(old, name) }

func (m mounted) Rename(_ context.Context, old, name string) error {
	if path.Dir(old) != path.Dir(name) {
		return m.root.Rename(old, name)
	}
	return m.in(name, func(dir *Folder, name string) error { return dir.Rename(path.Base(old), name) })
}

func (m mounted) Remove(_ context.Context, name string, isDir bool) error {
	return m.at(path.Dir(name)+"/.", func(dir *os.File) error {
		flags := 0
		if isDir {
			flags = unix.AT_REMOVEDIR
		}
		return syscalls.Again(func() error { return unix.Unlinkat(int(dir.Fd()), path.Base(name), flags) })
	})
}

func (m mounted) Setattr(_ context.Context, name string, set attr.SetAttr) error {
	return m.at(name, func(f *os.File) (err error) {
		if set.UID != nil {
			err = unix.Fchownat(int(f.Fd()), "", int(*set.UID), int(*set.GID), unix.AT_EMPTY_PATH)
		}
		if set.Mode != nil && err == nil {
			err = unix.Chmod(pathOf(f), *set.Mode)
		}
		if set.Mtime != nil && err == nil {
			times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(*set.Mtime)}
			if set.Atime != nil {
				times[0] = unix.NsecToTimespec(*set.Atime)
			}
			err = unix.UtimesNano(pathOf(f), times)
		}
		return err
	})
}

func (m mounted) SetXattr(_ context.Context, name, key string, value []byte) error {
	return m.at(name, func(f *os.File) error {
		return changeXattr(f, key, func(p string) error {
			if value == nil {
				return unix.Removexattr(p, key)
			}
			return unix.Setxattr(p, key, value, 0)
		})
	})
}

// flushJobs is how many files of a directory are synced at once.
const flushJobs = 16

func (m mounted) Flush(_ context.Context, dir string, files []string) error {
	d, err := OpenDir(m, dir)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := SyncOpenDir(d); err != nil { // first, so that rfs writes small files as one pack
		return err
	}
	return parallel.Each(files, flushJobs, func(name string) error {
		return m.in(path.Join(dir, name), func(dir *Folder, name string) error {
			f, err := dir.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
			if err != nil {
				return err
			}
			defer f.Close()
			defer unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) //nolint:errcheck // if the system allows
			return f.Sync()
		})
	})
}

// lockTop locks the top directory against other syncs. It avoids flock, which users may hold around the command, as
// in `flock DIR rfs sync SRC DIR`. A directory supports only shared range locks, so each sync takes one and then
// checks whether another sync holds one, too.
func (m mounted) lockTop() (func(), error) {
	f, err := m.root.Open(".")
	if err != nil {
		return nil, err
	}
	mine := unix.Flock_t{Type: unix.F_RDLCK, Start: 0x726673, Len: 1} // "rfs"
	other := unix.Flock_t{Type: unix.F_WRLCK, Start: mine.Start, Len: 1}
	if unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &mine) == nil && unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &other) == nil && other.Type != unix.F_UNLCK {
		f.Close()
		return nil, rfs.ErrWouldBlock
	}
	return func() { f.Close() }, nil // this also succeeds on a file system without OFD locks
}

func (m mounted) Lock(ctx context.Context, name string) (func(), error) {
	if name == "." {
		return m.lockTop()
	}
	f, err := m.root.OpenPart(name)
	if err != nil {
		return nil, err
	}
	unlock, ok := MountedFile{f}.TryLock(ctx)
	if !ok {
		f.Close()
		return nil, rfs.ErrWouldBlock
	}
	return func() {
		unlock()
		f.Close()
	}, nil
}

func (m mounted) Close() { m.root.Close() }

type MountedFile struct{ F *os.File }

func (m MountedFile) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	return m.F.ReadAt(p, off)
}

func (m MountedFile) WriteAt(_ context.Context, p []byte, off int64) (int, error) {
	return m.F.WriteAt(p, off)
}

func (m MountedFile) SeekData(_ context.Context, off int64) (int64, error) {
	return m.seek(off, unix.SEEK_DATA)
}

func (m MountedFile) SeekHole(_ context.Context, off int64) (int64, error) {
	return m.seek(off, unix.SEEK_HOLE)
}

func (m MountedFile) seek(off int64, whence int) (int64, error) {
	at, err := m.F.Seek(off, whence)
	if errors.Is(err, syscall.ENXIO) {
		err = io.EOF
	}
	return at, err
}

func (m MountedFile) Truncate(_ context.Context, size int64) error { return m.F.Truncate(size) }

func (m MountedFile) Sync(context.Context) error { return m.F.Sync() }

func (m MountedFile) Close(context.Context) error { return m.F.Close() }

func (m MountedFile) Stat(context.Context) (Facts, error) {
	info, err := m.F.Stat()
	if err != nil {
		return Facts{}, err
	}
	return FactsOfInfo(info), nil
}

func (m MountedFile) TryLock(context.Context) (func(), bool) {
	err := unix.Flock(int(m.F.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	// Unlock explicitly, because a close reaches rfs only after a delay.
	return func() { _ = unix.Flock(int(m.F.Fd()), unix.LOCK_UN) }, !errors.Is(err, unix.EWOULDBLOCK)
}

// CloneTo relies on os.File.ReadFrom, which uses copy_file_range(2) and falls back to an ordinary copy across mounts.
func (m MountedFile) CloneTo(_ context.Context, to File, off, n int64) (int64, error) {
	out := to.(MountedFile).F
	for _, f := range []*os.File{m.F, out} {
		if _, err := f.Seek(off, io.SeekStart); err != nil {
			return 0, err
		}
	}
	return out.ReadFrom(io.LimitReader(m.F, n))
}

// Nano converts a time to nanoseconds since 1970. It clamps times before 1677 or after 2262, which do not fit.
func Nano(t syscall.Timespec) int64 {
	if t.Sec >= math.MaxInt64/int64(1e9) {
		return math.MaxInt64
	} else if t.Sec <= math.MinInt64/int64(1e9) {
		return math.MinInt64
	}
	return t.Nano()
}

// OpenDir opens a directory of a local volume. If the name is a pipe instead, it fails without blocking.
func OpenDir(local Volume, dir string) (*os.File, error) {
	return local.(mounted).root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
}
