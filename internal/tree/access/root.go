package access

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/random"
	"rfs/raftmeta/attr"
)

// A Root is an open local directory. A copy reads and writes only through trees, so that no symbolic link in the
// directory, old or made while the copy runs, leads the copy out of it. Paths are relative to the directory.
type Root struct {
	*os.Root

	mu      sync.Mutex
	folders []*Folder // those that were used last, the newest at the end
}

// A Folder is an open directory of a tree. The files of one directory are copied one after the other, and share it.
type Folder struct {
	*Root
	path  string // in the tree
	users int
}

// maxFolders is how many folders a tree keeps open for the next files.
const maxFolders = 16

func OpenRoot(dir string) (*Root, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	return &Root{Root: root}, nil
}

// Close closes the tree, which nobody uses any more.
func (t *Root) Close() error {
	for _, f := range t.folders {
		f.Close()
	}
	return t.Root.Close()
}

// Enter opens the folder of a path, until the caller leaves it, and returns the name there.
func (t *Root) Enter(path string) (f *Folder, name string, err error) {
	dir, name := filepath.Split(path)
	dir = filepath.Clean(dir)
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.IndexFunc(t.folders, func(f *Folder) bool { return f.path == dir }); i >= 0 {
		f = t.folders[i]
		t.folders = append(slices.Delete(t.folders, i, i+1), f)
	} else {
		root, err := t.OpenRoot(dir)
		if err != nil {
			return nil, "", err
		}
		f = &Folder{Root: &Root{Root: root}, path: dir}
		t.folders = append(t.folders, f)
	}
	f.users++
	return f, name, nil
}

func (t *Root) Leave(f *Folder) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.users--
	for i := 0; i < len(t.folders) && len(t.folders) > maxFolders; {
		if t.folders[i].users > 0 {
			i++
			continue
		}
		t.folders[i].Close()
		t.folders = slices.Delete(t.folders, i, i+1)
	}
}

// OpenRegular opens a regular file for reading. It fails if another file has taken its place, or a link leads elsewhere.
func (t *Root) OpenRegular(path string) (*os.File, fs.FileInfo, error) {
	f, err := t.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe would wait for a writer
	if err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if named, lerr := t.Lstat(path); err == nil && (lerr != nil || !os.SameFile(info, named) || !info.Mode().IsRegular()) {
		err = fmt.Errorf("%s is no longer the regular file that it was: %w", path, rfs.ErrInvalid)
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	return f, info, nil
}

// OpenPart opens the part file of a copy, or makes it if no earlier try did. It removes anything else that has this name,
// also a part that is hard-linked elsewhere.
func (t *Root) OpenPart(path string) (*os.File, error) {
	f, err := t.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if !errors.Is(err, os.ErrExist) {
		return f, err
	}
	if info, err := t.Lstat(path); err == nil {
		if f, err := t.OpenFile(path, os.O_RDWR|syscall.O_NONBLOCK, 0); err == nil {
			if has, err := f.Stat(); err == nil && os.SameFile(info, has) && info.Mode().IsRegular() && has.Sys().(*syscall.Stat_t).Nlink == 1 {
				return f, nil
			}
			f.Close()
		}
		if err := t.Remove(path); err != nil {
			return nil, err
		}
	}
	return t.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
}

// EnsureDir makes a directory unless it exists, and reports whether it did. It replaces a symbolic link of this name.
func (t *Root) EnsureDir(path string) (made bool, err error) {
	info, err := t.Lstat(path)
	switch {
	case err != nil:
	case info.IsDir():
		return false, nil
	case info.Mode()&fs.ModeSymlink == 0:
		return false, fmt.Errorf("%s is a file where the copy has a directory: %w", filepath.Join(t.Name(), path), rfs.ErrNotDir)
	default:
		if err := t.Remove(path); err != nil {
			return false, err
		}
	}
	return true, t.Mkdir(path, 0o700)
}

// EnsureSymlink makes a symbolic link. It replaces another symbolic link of this name.
func (t *Root) EnsureSymlink(target, path string) error {
	if info, err := t.Lstat(path); err == nil && info.Mode()&fs.ModeSymlink == 0 {
		return fmt.Errorf("%s exists where the copy has a symbolic link: %w", filepath.Join(t.Name(), path), rfs.ErrExist)
	}
	return t.ForceSymlink(target, path)
}

// ForceSymlink is link, but replaces anything that is no directory.
func (t *Root) ForceSymlink(target, path string) error {
	if have, err := t.Readlink(path); err == nil && have == target {
		return nil
	}
	return t.Replace(path, func(path string) error { return t.Symlink(target, path) })
}

// Replace has create make a name. If the name exists and is no directory, the new one takes its place in one step.
func (t *Root) Replace(path string, create func(path string) error) error {
	if err := create(path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	part := filepath.Join(filepath.Dir(path), fmt.Sprintf(".rfs-link-%x", random.Uint64()))
	if err := create(part); err != nil {
		return err
	}
	defer func() { _ = t.Remove(part) }() // rename also leaves it if both are names of one file
	return t.Rename(part, path)
}

// SetLinkTime sets the mtime of a symbolic link itself.
func (t *Root) SetLinkTime(path string, mtime int64) error {
	dir, err := t.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(mtime)}
	return unix.UtimesNanoAt(int(dir.Fd()), filepath.Base(path), times, unix.AT_SYMLINK_NOFOLLOW)
}

// SetAttrs gives a local file or directory the permissions and the mtime that it has in rfs. Copies that root makes also get the owner.
func (t *Root) SetAttrs(path string, a *attr.Attr) error {
	mode := fs.FileMode(a.Mode).Perm()
	if KeepsOwners() {
		if err := t.Lchown(path, int(a.UID), int(a.GID)); err != nil {
			return err
		}
		mode = FileMode(a.Mode)
	}
	if err := t.Chmod(path, mode); err != nil {
		return err
	}
	return t.Chtimes(path, time.Time{}, time.Unix(0, a.Mtime))
}

// KeepsOwners reports whether copies belong to their sources' owners. Copies that root makes do, as with cp -a, tar and
// rsync -a. Copies of other users belong to them, and lose their set-user-ID bits, which meant the old owner.
func KeepsOwners() bool { return os.Geteuid() == 0 }

// FileMode turns st_mode into Go's.
func FileMode(mode uint32) fs.FileMode {
	m := fs.FileMode(mode & 0o777)
	for bit, flag := range map[uint32]fs.FileMode{syscall.S_ISUID: fs.ModeSetuid, syscall.S_ISGID: fs.ModeSetgid, syscall.S_ISVTX: fs.ModeSticky} {
		if mode&bit != 0 {
			m |= flag
		}
	}
	return m | map[uint32]fs.FileMode{attr.TypeDir: fs.ModeDir, attr.TypeLink: fs.ModeSymlink, attr.TypeFIFO: fs.ModeNamedPipe,
		attr.TypeSocket: fs.ModeSocket, attr.TypeBlock: fs.ModeDevice, attr.TypeChar: fs.ModeDevice | fs.ModeCharDevice}[mode&attr.TypeMask]
}

func StatOf(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

func SyncOpenDir(d *os.File) error {
	if err := d.Sync(); err != nil && !errors.Is(err, syscall.EINVAL) { // some file systems have no fsync of directories
		return err
	}
	return nil
}

// PathOf returns a path of an open file. The calls that take a descriptor refuse one of O_PATH.
func PathOf(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }
