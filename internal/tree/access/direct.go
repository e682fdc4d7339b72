package access

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"path"
	"slices"
	"sync"
	"syscall"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/parallel"
	"rfs/internal/base/random"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// direct is a Volume that uses the process's own client. It checks no permissions.
type direct struct {
	fs       *resume.FS
	top      rfs.InodeID
	dirs     *sync.Map // inodes by their paths
	uid, gid uint32    // the owner of new files
	groups   []int     // the groups to which files may be assigned; nil allows any
}

// FactsOfAttr returns the facts of a file in a cluster.
func FactsOfAttr(a *attr.Attr) Facts {
	return Facts{FileID{Ino: uint64(a.Inode)}, a.Mode, a.UID, a.GID, a.Nlink, a.Rdev, a.Holes > 0, a.Plain, a.Size, a.Atime, a.Mtime, a.Ctime}
}

// in calls do with the path's parent directory and its last name.
func (d direct) in(ctx context.Context, name string, do func(dir rfs.InodeID, name string) error) error {
	dir := path.Dir(name)
	if dir == "." {
		return do(d.top, name)
	}
	if ino, known := d.dirs.Load(dir); known {
		return do(ino.(rfs.InodeID), path.Base(name))
	}
	return d.at(ctx, dir, func(a *attr.Attr) error {
		if !a.IsDir() {
			return rfs.ErrNotDir
		}
		d.dirs.Store(dir, a.Inode)
		return do(a.Inode, path.Base(name))
	})
}

// at calls do with the attributes of a path.
func (d direct) at(ctx context.Context, name string, do func(*attr.Attr) error) error {
	return d.in(ctx, name, func(dir rfs.InodeID, name string) error {
		a, err := d.fs.Lookup(ctx, dir, name)
		if err == nil && a.Writers { // only the writers know the current size
			a, err = d.fs.Getattr(ctx, a.Inode)
		}
		if err != nil {
			return err
		}
		return do(&a)
	})
}

func (d direct) Lstat(ctx context.Context, name string) (f Facts, err error) {
	err = d.at(ctx, name, func(a *attr.Attr) error { f = FactsOfAttr(a); return nil })
	return f, err
}

func (d direct) List(ctx context.Context, dir string) (map[string]Facts, error) {
	all := map[string]Facts{}
	err := d.at(ctx, dir, func(a *attr.Attr) error {
		// Cache the directory now, or all goroutines that use its entries would look it up at once.
		if a.IsDir() {
			d.dirs.Store(dir, a.Inode)
		}
		return paging.Dir(ctx, d.fs.ReadDir, a.Inode, true).Each(func(e attr.DirEntry) (err error) {
			if e.Attr == nil { // paging.SkipBorders
				e.Attr = &attr.Attr{Inode: e.Inode, Mode: e.Type}
			}
			if all[e.Name] = FactsOfAttr(e.Attr); e.Attr.Writers {
				all[e.Name], err = d.Lstat(ctx, path.Join(dir, e.Name))
			}
			if IsMissing(err) {
				delete(all, e.Name)
				return nil
			}
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

func (d direct) Readlink(ctx context.Context, name string) (target string, err error) {
	err = d.at(ctx, name, func(a *attr.Attr) (err error) {
		target, err = d.fs.Readlink(ctx, a.Inode)
		return err
	})
	return target, err
}

func (d direct) Xattrs(ctx context.Context, name string) (map[string][]byte, error) {
	all := map[string][]byte{}
	return all, d.at(ctx, name, func(a *attr.Attr) error {
		if a.Plain {
			return nil
		}
		values, err := d.fs.Xattrs(ctx, a.Inode)
		keys := slices.Collect(maps.Keys(values))
		if len(keys) == 0 && err == nil { // an older service does not return values
			keys, err = d.fs.Listxattr(ctx, a.Inode)
		}
		for _, key := range keys {
			if err == nil && !isOfLocation(key) && (d.groups == nil || isCopied(key)) {
				if all[key] = values[key]; len(values) == 0 {
					all[key], err = d.fs.Getxattr(ctx, a.Inode, key)
				}
			}
		}
		return err
	})
}

func (d direct) Open(ctx context.Context, name string) (File, error) {
	return d.openFor(ctx, name, client.OpenRead|client.OpenDirect) // no read-ahead: a sync reads in parallel by itself
}

func (d direct) Edit(ctx context.Context, name string) (File, error) {
	f, err := d.Create(ctx, name)
	if !errors.Is(err, rfs.ErrExist) {
		return f, err
	}
	if old, err := d.Lstat(ctx, name); err == nil && old.IsFile() && old.Nlink == 1 {
		return d.openFor(ctx, name, client.OpenWrite)
	} else if err != nil {
		return nil, err
	}
	if err := d.Remove(ctx, name, false); err != nil {
		return nil, err
	}
	return d.Create(ctx, name)
}

func (d direct) openFor(ctx context.Context, name string, flags client.OpenFlags) (f File, err error) {
	err = d.at(ctx, name, func(a *attr.Attr) error {
		file, err := d.fs.Open(ctx, a.Inode, flags)
		f = DirectFile{file, d.fs}
		return err
	})
	return f, err
}

func (d direct) Create(ctx context.Context, name string) (f File, err error) {
	err = d.in(ctx, name, func(dir rfs.InodeID, name string) error {
		file, _, err := d.fs.Create(ctx, dir, name, attr.CreateSpec{Mode: 0o600, UID: d.uid, GID: d.gid, Excl: true}, client.OpenWrite)
		f = DirectFile{file, d.fs}
		return err
	})
	return f, err
}

func (d direct) Mknod(ctx context.Context, name string, spec attr.MknodSpec) error {
	if spec.UID, spec.GID = d.uid, d.gid; spec.Mode&attr.TypeMask == attr.TypeLink {
		spec.Mode |= 0o777
	}
	return d.in(ctx, name, func(dir rfs.InodeID, name string) error {
		_, err := d.fs.Mknod(ctx, dir, name, spec)
		return err
	})
}

func (d direct) Link(ctx context.Context, old, name string) error {
	return d.at(ctx, old, func(a *attr.Attr) error {
		return d.in(ctx, name, func(dir rfs.InodeID, name string) error {
			_, err := d.fs.Link(ctx, a.Inode, dir, name)
			return err
		})
	})
}

func (d direct) Rename(ctx context.Context, old, name string) error {
	return d.in(ctx, old, func(oldDir rfs.InodeID, old string) error {
		return d.in(ctx, name, func(dir rfs.InodeID, name string) error { return d.fs.Rename(ctx, oldDir, old, dir, name, 0) })
	})
}

func (d direct) Remove(ctx context.Context, name string, isDir bool) error {
	return d.in(ctx, name, func(dir rfs.InodeID, name string) (err error) {
		if isDir {
			_, err = d.fs.Rmdir(ctx, dir, name)
		} else {
			_, err = d.fs.Unlink(ctx, dir, name)
		}
		return err
	})
}

func (d direct) Setattr(ctx context.Context, name string, set attr.SetAttr) error {
	if set.GID != nil && d.groups != nil && !slices.Contains(d.groups, int(*set.GID)) {
		return syscall.EPERM
	}
	return d.at(ctx, name, func(a *attr.Attr) error {
		_, err := d.fs.Setattr(ctx, a.Inode, set)
		return err
	})
}

func (d direct) SetXattr(ctx context.Context, name, key string, value []byte) error {
	return d.at(ctx, name, func(a *attr.Attr) error {
		if value == nil {
			return d.fs.Removexattr(ctx, a.Inode, key)
		}
		return d.fs.Setxattr(ctx, a.Inode, key, value, 0)
	})
}

func (d direct) Flush(ctx context.Context, dir string, files []string) error {
	return d.at(ctx, dir, func(of *attr.Attr) error {
		inodes := make([]rfs.InodeID, len(files))
		err := parallel.For(len(files), len(files), func(i int) error {
			a, err := d.fs.Lookup(ctx, of.Inode, files[i])
			inodes[i] = a.Inode
			return err
		})
		if err == nil {
			err = d.fs.SyncFiles(ctx, inodes)
		}
		return cmp.Or(err, d.fs.SyncDir(ctx, of.Inode))
	})
}

func (d direct) Lock(ctx context.Context, name string) (func(), error) {
	ino := d.top
	if name != "." {
		a, err := d.fs.Mknod(ctx, d.top, name, attr.MknodSpec{Mode: attr.TypeFile | 0o600, UID: d.uid, GID: d.gid})
		if errors.Is(err, rfs.ErrExist) {
			a, err = d.fs.Lookup(ctx, d.top, name)
		}
		if ino = a.Inode; err != nil {
			return nil, err
		}
	}
	return flock(ctx, d.fs, ino)
}

func flock(ctx context.Context, files *resume.FS, ino rfs.InodeID) (unlock func(), _ error) {
	spec := attr.LockSpec{Owner: random.Uint64(), Flock: true, Type: attr.WriteLock, End: math.MaxInt64}
	err := files.Lock(ctx, ino, spec, false)
	spec.Type = attr.Unlock
	return func() { _ = files.Lock(ctx, ino, spec, false) }, err // if this fails, the lock ends with the session
}

func (direct) Close() {}

// A DirectFile is a File that is accessed through the process's own client.
type DirectFile struct {
	*resume.File
	FS *resume.FS
}

func (d DirectFile) Stat(ctx context.Context) (Facts, error) {
	a, err := d.FS.Getattr(ctx, d.Inode())
	return FactsOfAttr(&a), err
}

func (d DirectFile) TryLock(ctx context.Context) (func(), bool) {
	unlock, err := flock(ctx, d.FS, d.Inode())
	return unlock, !errors.Is(err, rfs.ErrWouldBlock)
}

func (d DirectFile) CloneTo(ctx context.Context, to File, off, n int64) (int64, error) {
	out := to.(DirectFile).File
	done, err := d.CloneRange(ctx, off, out, off, n)
	if errors.Is(err, rfs.ErrUnsupported) {
		return d.CopyRange(ctx, off, out, off, n)
	}
	return done, err
}
