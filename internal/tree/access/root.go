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

	"rfs"
	"rfs/raftmeta/attr"
)

// A Root is an open local directory. A copy does all its I/O through Roots, so that no symbolic link can lead it
// outside, not even one that is created while it runs. Paths are relative to the directory.
type Root struct {
	*os.Root

	mu      sync.Mutex
	folders []*Folder // recently used subdirectories, the newest last
}

// A Folder is an open subdirectory of a Root. It is cached, because the files of one directory are copied one after
// the other.
type Folder struct {
	*Root
	path  string // relative to the Root
	users int
}

// maxFolders is how many Folders a Root keeps open.
const maxFolders = 16

func OpenRoot(dir string) (*Root, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	return &Root{Root: root}, nil
}

// Close closes the Root and its Folders, which must no longer be in use.
func (t *Root) Close() error {
	for _, f := range t.folders {
		f.Close()
	}
	return t.Root.Close()
}

// Enter opens the parent directory of a path, and returns it with the path's last name. The caller must release the
// Folder with Leave.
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

// OpenRegular opens a regular file for reading. It fails if the path is a symbolic link or any other type of file, or
// is replaced during the call.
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

// OpenPart opens the part file of a copy, and creates it unless an earlier attempt has left one. If the name is not a
// regular file, or has other hard links, OpenPart replaces it.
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

// KeepsOwners reports whether copies preserve ownership. They do for root, as with cp -a, tar and rsync -a. Any other
// user becomes the owner of the copies, which lose their set-user-ID bits because those referred to the old owner.
func KeepsOwners() bool { return os.Geteuid() == 0 }

// FileMode converts an st_mode to an fs.FileMode.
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

// pathOf returns the path of an open file under /proc. It is for system calls that refuse an O_PATH descriptor.
func pathOf(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }
