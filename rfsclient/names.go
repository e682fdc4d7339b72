package rfsclient

import (
	"errors"
	"io/fs"
	"path"
	"strings"
	"syscall"

	"rfs/raftmeta/attr"
)

// Stat describes a file, and follows symbolic links. The FileInfo's Sys is a *syscall.Stat_t with the inode number,
// mode, number of links, owner, group, size and times. The size of a directory is its number of entries.
func (c *Client) Stat(name string) (fs.FileInfo, error) { return c.stat("stat", name, true) }

// Lstat is Stat, but describes a symbolic link at the path's end instead of following it.
func (c *Client) Lstat(name string) (fs.FileInfo, error) {
	return c.stat("lstat", name, strings.HasSuffix(name, "/"))
}

func (c *Client) stat(op, name string, follow bool) (fs.FileInfo, error) {
	var e entry
	err := c.byPath(func() (err error) {
		if e, err = c.find(name, follow); err == nil && e.attr.Writers { // only Getattr asks writers for the size
			e.attr, err = c.files.Getattr(c.ctx, e.attr.Inode)
		}
		return err
	})
	if err != nil {
		return nil, pathError(op, name, err)
	}
	return &fileInfo{path.Base(name), e.attr}, nil
}

// Mkdir makes a directory with the permissions perm, less the umask.
func (c *Client) Mkdir(name string, perm fs.FileMode) error {
	mode := attr.TypeDir | unixMode(perm&^(fs.ModeSetuid|fs.ModeSetgid)) // as mkdir(2)
	return pathError("mkdir", name, c.mknod(name, attr.MknodSpec{Mode: mode, Umask: c.umask}))
}

// MkdirAll creates a directory and any missing parents. It is not an error if the directory already exists.
func (c *Client) MkdirAll(name string, perm fs.FileMode) error {
	err := c.Mkdir(name, perm)
	if parent, _ := path.Split(strings.TrimRight(name, "/")); parent != "" && errors.Is(err, fs.ErrNotExist) {
		if err := c.MkdirAll(parent, perm); err != nil {
			return err
		}
		err = c.Mkdir(name, perm)
	}
	if errors.Is(err, fs.ErrExist) {
		if info, statErr := c.Stat(name); statErr == nil && info.IsDir() {
			return nil
		} else if statErr == nil {
			return pathError("mkdir", name, syscall.ENOTDIR)
		}
	}
	return err
}

// Symlink makes newname a symbolic link to oldname.
func (c *Client) Symlink(oldname, newname string) error {
	var err error
	switch {
	case oldname == "":
		err = syscall.ENOENT
	case strings.ContainsRune(oldname, 0):
		err = syscall.EINVAL
	default:
		err = c.mknod(newname, attr.MknodSpec{Mode: attr.TypeLink | 0o777, Target: oldname})
	}
	return linkError("symlink", oldname, newname, err)
}

func (c *Client) mknod(name string, spec attr.MknodSpec) error {
	spec.UID, spec.GID = c.uid, c.gid
	return c.byPath(func() error {
		e, err := c.walk(name, false)
		switch {
		case err != nil:
			return err
		case e.exists():
			return syscall.EEXIST
		case e.slashed && spec.Mode&attr.TypeMask != attr.TypeDir:
			return syscall.ENOENT
		}
		_, err = c.files.Mknod(c.ctx, e.dir, e.name, spec)
		return err
	})
}

// Readlink returns the target of a symbolic link.
func (c *Client) Readlink(name string) (target string, err error) {
	err = c.byPath(func() error {
		e, err := c.find(name, strings.HasSuffix(name, "/"))
		if err == nil {
			target, err = c.files.Readlink(c.ctx, e.attr.Inode)
		}
		return err
	})
	return target, pathError("readlink", name, err)
}

// Remove removes a file, a symbolic link or an empty directory. A file that is open anywhere lives until its last
// Close.
func (c *Client) Remove(name string) error {
	return pathError("remove", name, c.byPath(func() error {
		e, err := c.find(name, false)
		switch {
		case err != nil:
		case e.dots():
			err = syscall.EINVAL
		case e.attr.IsDir():
			_, err = c.files.Rmdir(c.ctx, e.dir, e.name)
		default:
			_, err = c.files.Unlink(c.ctx, e.dir, e.name)
		}
		return err
	}))
}

// Rename moves a name atomically, as rename(2) does. It replaces a file or an empty directory that has the new name.
func (c *Client) Rename(oldname, newname string) error {
	return linkError("rename", oldname, newname, c.byPath(func() error {
		from, err := c.find(oldname, false)
		if err != nil {
			return err
		}
		to, err := c.walk(newname, false)
		switch {
		case err != nil:
			return err
		case from.dots() || to.dots():
			return syscall.EBUSY
		case to.slashed && !from.attr.IsDir():
			return syscall.ENOTDIR
		}
		return c.files.Rename(c.ctx, from.dir, from.name, to.dir, to.name, 0)
	}))
}
