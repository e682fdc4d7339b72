package transfer

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/hashtree"
	"rfs/internal/parallel"
	"rfs/raftmeta/attr"
)

// A volume is a directory with all below it, on a mount or in a client. Paths begin at that directory. No call follows a symbolic link at the end of a
// path, or leaves the volume. Several goroutines may call at once.
type volume interface {
	lstat(ctx context.Context, name string) (facts, error)
	list(ctx context.Context, dir string) (map[string]facts, error)
	readlink(ctx context.Context, name string) (string, error)
	xattrs(ctx context.Context, name string) (map[string][]byte, error)
	// open opens a regular file for reading, and create makes one that only its owner can use.
	open(ctx context.Context, name string) (openFile, error)
	create(ctx context.Context, name string) (openFile, error)
	// edit opens a regular file with one name for writing.
	edit(ctx context.Context, name string) (openFile, error)
	// mknod makes a name of any other type.
	mknod(ctx context.Context, name string, spec attr.MknodSpec) error
	link(ctx context.Context, old, name string) error
	rename(ctx context.Context, old, name string) error
	remove(ctx context.Context, name string, isDir bool) error
	// setattr takes the owner with the group, the mode, and the times.
	setattr(ctx context.Context, name string, set attr.SetAttr) error
	// setXattr removes the attribute if the value is nil.
	setXattr(ctx context.Context, name, key string, value []byte) error
	// flush makes the names of a directory durable, and the bytes of some closed files in it. These are then read from the disks again.
	flush(ctx context.Context, dir string, files []string) error
	// lock takes a lock of the top directory, or the flock of a file that it makes if need be. It fails with rfs.ErrWouldBlock if another has it.
	lock(ctx context.Context, name string) (unlock func(), err error)
	close()
}

// openVolume opens a directory of a cluster, or a local one if there is none. With owners, names in a cluster can get any owner.
func openVolume(ctx context.Context, cluster *resume.FS, dir string, owners bool) (volume, error) {
	if cluster == nil {
		t, err := openTree(dir)
		if err != nil {
			return nil, err
		}
		return mounted{t}, nil
	}
	a, err := cluster.Walk(ctx, dir)
	if err == nil && !a.IsDir() {
		err = rfs.ErrNotDir
	}
	d := direct{fs: cluster, top: a.Inode, dirs: new(sync.Map)}
	if !owners {
		groups, _ := os.Getgroups()
		d.uid, d.gid, d.groups = uint32(os.Geteuid()), uint32(os.Getegid()), append(groups, os.Getegid())
	}
	return d, err
}

// An openFile has the methods of client.File that a copy needs.
type openFile interface {
	WriteAt(ctx context.Context, p []byte, off int64) (int, error)
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	SeekData(ctx context.Context, off int64) (int64, error)
	SeekHole(ctx context.Context, off int64) (int64, error)
	Truncate(ctx context.Context, size int64) error
	Sync(ctx context.Context) error
	Close(ctx context.Context) error
	// cloneTo shares or copies up to n bytes to the same offset of a file of the same kind. It returns 0 at the end.
	cloneTo(ctx context.Context, to openFile, off, n int64) (int64, error)
}

// facts is the part of attr.Attr that a plan keeps of each name.
type facts struct {
	id                          fileID
	mode, uid, gid, nlink, rdev uint32
	sparse                      bool
	size, atime, mtime, ctime   int64
}

func (f *facts) kind() uint32 { return f.mode & attr.TypeMask }
func (f *facts) isDir() bool  { return f.kind() == attr.TypeDir }
func (f *facts) exists() bool { return f.mode != 0 }

func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, rfs.ErrNotFound)
}

// mounted is a volume on a mount. The kernel checks the permissions.
type mounted struct{ *tree }

func factsOfInfo(info fs.FileInfo) facts {
	st := statOf(info)
	return facts{fileID{st.Dev, st.Ino}, st.Mode, st.Uid, st.Gid, uint32(st.Nlink), uint32(st.Rdev), st.Blocks*512 < st.Size, st.Size, hashtree.Nano(st.Atim), hashtree.Nano(st.Mtim), st.Ctim.Nano()}
}

// in calls do with the directory of a path, and the name there.
func (m mounted) in(name string, do func(dir *folder, name string) error) error {
	dir, name, err := m.enter(name)
	if err != nil {
		return err
	}
	defer m.leave(dir)
	return do(dir, name)
}

// at calls do with a descriptor of O_PATH.
func (m mounted) at(name string, do func(*os.File) error) error {
	return m.in(name, func(dir *folder, name string) error {
		f, err := dir.OpenFile(name, unix.O_PATH|unix.O_NOFOLLOW, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		return do(f)
	})
}

func (m mounted) lstat(_ context.Context, name string) (f facts, err error) {
	err = m.in(name, func(dir *folder, name string) error {
		info, err := dir.Lstat(name)
		if err == nil {
			f = factsOfInfo(info)
		}
		return err
	})
	return f, err
}

func (m mounted) list(ctx context.Context, dir string) (map[string]facts, error) {
	f, err := m.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	all := make(map[string]facts, len(names))
	for _, name := range names {
		if x, err := m.lstat(ctx, path.Join(dir, name)); err == nil {
			all[name] = x
		} else if !isMissing(err) {
			return nil, err
		}
	}
	return all, nil
}

func (m mounted) readlink(_ context.Context, name string) (string, error) { return m.Readlink(name) }

func (m mounted) xattrs(_ context.Context, name string) (all map[string][]byte, err error) {
	err = m.at(name, func(f *os.File) (err error) {
		all, err = xattrsOf(f)
		return err
	})
	return all, err
}

func (m mounted) open(_ context.Context, name string) (f openFile, err error) {
	err = m.in(name, func(dir *folder, name string) error {
		file, _, err := dir.file(name)
		f = mountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) create(_ context.Context, name string) (f openFile, err error) {
	err = m.in(name, func(dir *folder, name string) error {
		file, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		f = mountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) edit(_ context.Context, name string) (f openFile, err error) {
	err = m.in(name, func(dir *folder, name string) error {
		file, err := dir.part(name)
		f = mountedFile{file}
		return err
	})
	return f, err
}

func (m mounted) mknod(_ context.Context, name string, spec attr.MknodSpec) error {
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

func (m mounted) link(_ context.Context, old, name string) error { return m.Link(old, name) }

func (m mounted) rename(_ context.Context, old, name string) error {
	if path.Dir(old) != path.Dir(name) {
		return m.Rename(old, name)
	}
	return m.in(name, func(dir *folder, name string) error { return dir.Rename(path.Base(old), name) })
}

func (m mounted) remove(_ context.Context, name string, _ bool) error {
	return m.in(name, func(dir *folder, name string) error { return dir.Remove(name) })
}

func (m mounted) setattr(_ context.Context, name string, set attr.SetAttr) error {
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

func (m mounted) setXattr(_ context.Context, name, key string, value []byte) error {
	return m.at(name, func(f *os.File) error {
		return changeXattr(f, key, func(p string) error {
			if value == nil {
				return unix.Removexattr(p, key)
			}
			return unix.Setxattr(p, key, value, 0)
		})
	})
}

func (m mounted) flush(_ context.Context, dir string, files []string) error {
	d, err := m.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := syncOpenDir(d); err != nil { // first, so that rfs writes small files as one pack
		return err
	}
	return parallel.Each(files, smallJobs, func(name string) error {
		return m.in(path.Join(dir, name), func(dir *folder, name string) error {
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

// lockTop takes no flock, since users hold that one around their commands: flock DIR rfs sync SRC DIR. A directory takes only shared locks
// of ranges. So each sync takes one, and then looks for that of another.
func (m mounted) lockTop() (func(), error) {
	f, err := m.Open(".")
	if err != nil {
		return nil, err
	}
	mine := unix.Flock_t{Type: unix.F_RDLCK, Start: 0x726673, Len: 1} // "rfs"
	other := unix.Flock_t{Type: unix.F_WRLCK, Start: mine.Start, Len: 1}
	if unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &mine) == nil && unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &other) == nil && other.Type != unix.F_UNLCK {
		f.Close()
		return nil, rfs.ErrWouldBlock
	}
	return func() { f.Close() }, nil // also where the file system has no such locks
}

func (m mounted) lock(_ context.Context, name string) (func(), error) {
	if name == "." {
		return m.lockTop()
	}
	f, err := m.part(name)
	if err != nil {
		return nil, err
	}
	if errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) { // other errors say that the file system has no such locks
		f.Close()
		return nil, rfs.ErrWouldBlock
	}
	return func() {
		_ = unix.Flock(int(f.Fd()), unix.LOCK_UN) // rfs would hear of the close later
		f.Close()
	}, nil
}

func (m mounted) close() { m.Close() }

type mountedFile struct{ f *os.File }

func (m mountedFile) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	return m.f.ReadAt(p, off)
}

func (m mountedFile) WriteAt(_ context.Context, p []byte, off int64) (int, error) {
	return m.f.WriteAt(p, off)
}

func (m mountedFile) SeekData(_ context.Context, off int64) (int64, error) {
	return m.seek(off, unix.SEEK_DATA)
}

func (m mountedFile) SeekHole(_ context.Context, off int64) (int64, error) {
	return m.seek(off, unix.SEEK_HOLE)
}

func (m mountedFile) seek(off int64, whence int) (int64, error) {
	at, err := m.f.Seek(off, whence)
	if errors.Is(err, syscall.ENXIO) {
		err = io.EOF
	}
	return at, err
}

func (m mountedFile) Truncate(_ context.Context, size int64) error { return m.f.Truncate(size) }
func (m mountedFile) Sync(context.Context) error                   { return m.f.Sync() }
func (m mountedFile) Close(context.Context) error                  { return m.f.Close() }

// cloneTo relies on os.File.ReadFrom, which calls copy_file_range(2), and copies by itself between two mounts.
func (m mountedFile) cloneTo(_ context.Context, to openFile, off, n int64) (int64, error) {
	out := to.(mountedFile).f
	for _, f := range []*os.File{m.f, out} {
		if _, err := f.Seek(off, io.SeekStart); err != nil {
			return 0, err
		}
	}
	return out.ReadFrom(io.LimitReader(m.f, n))
}
