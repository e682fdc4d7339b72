package access

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"
	"sync"
	"syscall"

	"rfs"
	"rfs/raftmeta/attr"
)

type FileID struct{ Dev, Ino uint64 }

// A Volume is a directory tree, accessed through a mount or a client. Paths are relative to its top. No method follows
// a symbolic link at the end of a path, or leaves the volume. A Volume is safe for concurrent use.
type Volume interface {
	Lstat(ctx context.Context, name string) (Facts, error)
	// List returns the entries of a directory. If it fails only for some names, it still returns all names, and gives
	// the failed ones zero Facts.
	List(ctx context.Context, dir string) (map[string]Facts, error)
	Readlink(ctx context.Context, name string) (string, error)
	Xattrs(ctx context.Context, name string) (map[string][]byte, error)
	// Open opens a regular file for reading. Create makes a new one that only its owner can access.
	Open(ctx context.Context, name string) (File, error)
	Create(ctx context.Context, name string) (File, error)
	// Edit opens a regular file for writing, and creates it if necessary. It replaces a symbolic link or a
	// hard-linked file, so that the writes cannot reach another path.
	Edit(ctx context.Context, name string) (File, error)
	// Mknod creates a directory, a symbolic link or a special file.
	Mknod(ctx context.Context, name string, spec attr.MknodSpec) error
	Link(ctx context.Context, old, name string) error
	Rename(ctx context.Context, old, name string) error
	Remove(ctx context.Context, name string, isDir bool) error
	// Setattr sets the owner and the group (only together), the mode, and the times.
	Setattr(ctx context.Context, name string, set attr.SetAttr) error
	// SetXattr removes the attribute if the value is nil.
	SetXattr(ctx context.Context, name, key string, value []byte) error
	// Flush makes a directory's entries durable, and the data of the named files in it, which must be closed. Later
	// reads of these files come from the disks.
	Flush(ctx context.Context, dir string, files []string) error
	// Lock locks the top directory, or else takes the flock of the named file, which it creates if necessary. It
	// returns rfs.ErrWouldBlock if another process holds the lock.
	Lock(ctx context.Context, name string) (unlock func(), err error)
	Close()
}

// OpenVolume opens the directory at the location. If owners is true, files in a cluster may be given any owner.
func OpenVolume(ctx context.Context, l Location, owners bool) (Volume, error) {
	if l.Cluster == nil && l.Path == "" {
		return nil, fs.ErrNotExist
	} else if l.Cluster == nil {
		t, err := OpenRoot(strings.TrimSuffix(l.Path, "/") + "/") // without the slash a pipe would block
		if err != nil {
			return nil, err
		}
		return mounted{t}, nil
	}
	a, err := l.Cluster.Files.Walk(ctx, l.Path)
	if err == nil && !a.IsDir() {
		err = rfs.ErrNotDir
	}
	d := direct{fs: l.Cluster.Files, top: a.Inode, dirs: new(sync.Map)}
	if !owners {
		groups, _ := os.Getgroups()
		d.uid, d.gid, d.groups = uint32(os.Geteuid()), uint32(os.Getegid()), append(groups, os.Getegid())
	}
	return d, err
}

// A File has the methods of client.File that a copy needs.
type File interface {
	WriteAt(ctx context.Context, p []byte, off int64) (int, error)
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	SeekData(ctx context.Context, off int64) (int64, error)
	SeekHole(ctx context.Context, off int64) (int64, error)
	Truncate(ctx context.Context, size int64) error
	Sync(ctx context.Context) error
	Close(ctx context.Context) error
	Stat(ctx context.Context) (Facts, error)
	// TryLock takes the flock of the file, unless another process holds it. It always succeeds on a file system
	// without locks.
	TryLock(ctx context.Context) (unlock func(), ok bool)
	// CloneTo clones or copies up to n bytes to the same offset in another File of the same implementation. It returns
	// 0 at the end of the file.
	CloneTo(ctx context.Context, to File, off, n int64) (int64, error)
}

// Facts is the subset of attr.Attr that a sync's plan keeps for each name.
type Facts struct {
	ID                          FileID
	Mode, UID, GID, Nlink, Rdev uint32
	Sparse                      bool // it may have holes
	Plain                       bool // it surely has no extended attributes
	Size, Atime, Mtime, Ctime   int64
}

func (f *Facts) Kind() uint32 { return f.Mode & attr.TypeMask }

func (f *Facts) IsDir() bool { return f.Kind() == attr.TypeDir }

// IsFile reports whether the name is a regular file.
func (f *Facts) IsFile() bool { return f.Kind() == attr.TypeFile }

func (f *Facts) Exists() bool { return f.Mode != 0 }

func IsMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, rfs.ErrNotFound)
}

// IsNotDir reports whether err means that a path component is not a directory.
func IsNotDir(err error) bool {
	return errors.Is(err, syscall.ENOTDIR) || errors.Is(err, rfs.ErrNotDir)
}
