package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/access"
)

// openSource opens the local source. If that is a file, it opens its directory.
func (c *stageCopy) openSource() error {
	c.dir, c.only = c.From, c.Name
	info, err := os.Stat(c.From)
	if err != nil {
		return err
	}
	if !info.IsDir() && c.Name == "" {
		c.dir, c.only = filepath.Split(c.From)
		c.dir = cmp.Or(c.dir, ".")
	}
	c.from, err = access.OpenRoot(c.dir)
	return err
}

// openDestination opens the local destination, and makes it unless it exists.
//
// A destination that exists keeps its attributes, for it may be a project's directory. It counts as the copy of the source's
// top only if an earlier run has left it so: marked, with the same mtime, or read-only like the source.
func (c *stageCopy) openDestination() (err error) {
	parent := filepath.Dir(filepath.Clean(c.To))
	if err := os.MkdirAll(parent, 0o777); err != nil {
		return err
	}
	var source fs.FileInfo
	if c.from != nil && c.only == "" {
		if source, err = c.from.Stat("."); err != nil {
			return err
		}
		err = withoutUmask(func() error { return os.Mkdir(c.To, source.Mode()&(fs.ModePerm|fs.ModeSticky)|0o700) })
	} else {
		err = os.Mkdir(c.To, 0o777)
	}
	made := err == nil
	if !made && !errors.Is(err, os.ErrExist) {
		return err
	}
	if c.to, err = access.OpenRoot(c.To); err != nil {
		return err
	}
	if c.top, err = c.to.Stat("."); err != nil {
		return err
	}
	top := access.StatOf(c.top)
	c.topIsCopy = source != nil && (made || c.topIsMarked() || (access.KeepsOwners() || int(top.Uid) == os.Geteuid()) &&
		(c.topGotTimeOf(source) || (c.top.Mode()|source.Mode())&0o200 == 0))
	above, err := os.Stat(parent)
	inherited := err == nil && above.Mode()&fs.ModeSetgid != 0 && access.StatOf(above).Gid == top.Gid
	if c.top.Mode()&fs.ModeSetgid != 0 && (inherited || !c.topIsCopy) {
		c.group = int(top.Gid)
	}
	if !c.topIsCopy {
		return nil
	}
	c.makeWritable(".")
	mark, err := os.OpenFile(c.topMark(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) // before anything else changes the mtime
	if errors.Is(err, os.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return mark.Close()
}

// topGotTimeOf reports whether an earlier run has given the destination the source's mtime. Two directories that were changed in one tick of the
// clock have the same mtime, too. So the destination must also have the source's permissions, or have been made after that time.
func (c *stageCopy) topGotTimeOf(source fs.FileInfo) bool {
	if !c.top.ModTime().Equal(source.ModTime()) {
		return false
	}
	var x unix.Statx_t
	known := unix.Statx(unix.AT_FDCWD, c.To, 0, unix.STATX_BTIME, &x) == nil && x.Mask&unix.STATX_BTIME != 0
	return c.top.Mode().Perm() == source.Mode().Perm() || known && time.Unix(x.Btime.Sec, int64(x.Btime.Nsec)).After(source.ModTime())
}

// withoutUmask calls f in a thread whose umask is 0, if the system allows such a thread. A set-group-ID directory must be made
// with its final mode: chmod clears that bit unless the caller is in the group.
func withoutUmask(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		if unix.Unshare(unix.CLONE_FS) == nil {
			unix.Umask(0)
		}
		done <- f()
	}()
	return <-done
}

// plan lists the names of the source, and makes the directories.
func (c *stageCopy) plan(ctx context.Context) error {
	if c.download != nil {
		return c.download.walk(ctx, c.add)
	}
	top := cmp.Or(c.only, ".")
	info, err := os.Stat(c.dir + "/" + top)
	if err != nil {
		return err
	}
	if c.only != "" && c.to != nil {
		if here, err := c.from.Stat("."); err == nil && os.SameFile(here, c.top) {
			return fmt.Errorf("it is in %s already: name another destination: %w", c.To, rfs.ErrInvalid)
		}
	}
	return c.walk(ctx, top, info)
}

// checkManifest refuses a manifest that would replace one of the copies.
func (c *stageCopy) checkManifest() error {
	if c.Manifest == "" || c.to == nil {
		return nil
	}
	in, err := os.Stat(filepath.Dir(c.Manifest))
	for _, n := range c.names {
		if err != nil || filepath.Base(n.path) != filepath.Base(c.Manifest) {
			continue
		}
		if dir, err := c.to.Stat(filepath.Dir(n.path)); err == nil && os.SameFile(dir, in) {
			return fmt.Errorf("the manifest %s would replace the copy of %s: give it another name: %w", c.Manifest, n.path, rfs.ErrInvalid)
		}
	}
	return nil
}

// walk adds a name and all below it. The functions of io/fs cannot do that: they refuse names that are not UTF-8.
func (c *stageCopy) walk(ctx context.Context, path string, info fs.FileInfo) error {
	if err := cmp.Or(ctx.Err(), c.add(path, info)); err != nil || !info.IsDir() || c.failed[path] {
		return err
	}
	children, err := c.list(path)
	if err != nil {
		c.fail(path, err)
	}
	for _, child := range children {
		if err := c.walk(ctx, child.path, child.info); err != nil {
			return err
		}
	}
	return nil
}

// list returns the names in a directory of the source, in the order that all shares see.
func (c *stageCopy) list(path string) (children []staged, err error) {
	dir, err := c.from.OpenRoot(path)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	f, err := dir.Open(".")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(0)
	slices.Sort(names)
	for _, name := range names {
		if strings.Contains(name, "."+c.key+".part-") { // the manifest is in the source, and this is its journal
			continue
		}
		if info, err := dir.Lstat(name); err != nil {
			c.fail(filepath.Join(path, name), err)
		} else {
			children = append(children, staged{path: filepath.Join(path, name), info: info})
		}
	}
	return children, err
}

// add plans the copy of one name, and makes it if it is a directory.
func (c *stageCopy) add(path string, info fs.FileInfo) error {
	if kind := uncopyable(info.Mode()); kind != "" && path == c.only {
		return fmt.Errorf("it is %s: name a file or a directory: %w", kind, rfs.ErrInvalid)
	} else if kind != "" && c.up != nil {
		c.copier.skipped(path, kind)
		return nil
	}
	if len(path) > maxPath {
		c.fail(path, fmt.Errorf("its path has more than %d KiB: pack it with tar", maxPath>>10))
		return nil
	}
	n := staged{path: path, info: info}
	switch st := access.StatOf(info); {
	case c.up != nil:
	case os.SameFile(info, c.top):
		return fmt.Errorf("the destination %s is within the source: name another one: %w", c.To, rfs.ErrInvalid)
	case info.IsDir() && path != ".":
		if err := c.inWritable(path, func() error { return c.mkdir(n) }); err != nil {
			c.fail(path, err)
			return nil
		}
	case !info.IsDir() && st.Nlink > 1:
		key := access.FileID{st.Dev, st.Ino}
		if n.same = c.linked[key]; n.same == "" {
			c.linked[key] = path
		}
	}
	c.names = append(c.names, n)
	return nil
}

// mkdir makes a directory unless it exists. It replaces a symbolic link of this name.
func (c *stageCopy) mkdir(n staged) error {
	mode := fs.FileMode(0o700) // until it is sealed
	if c.group >= 0 && n.info.Mode()&fs.ModeSetgid != 0 {
		mode |= n.info.Mode().Perm() // see withoutUmask
	}
	if err := c.to.Mkdir(n.path, mode); !errors.Is(err, os.ErrExist) {
		return err
	}
	_, err := c.to.EnsureDir(n.path)
	return err
}

// inWritable calls change, which makes the name path in the destination. If that is refused, it makes the directories above
// writable, and tries again: an earlier run has sealed them as read-only, or another staging does so at this moment.
func (c *stageCopy) inWritable(path string, change func() error) error {
	err := change()
	for tries := 0; tries < 3 && c.to != nil && errors.Is(err, syscall.EACCES); tries++ {
		if c.topIsCopy {
			c.makeWritable(".")
		}
		for i := range len(path) {
			if path[i] == '/' {
				c.makeWritable(path[:i])
			}
		}
		err = change()
	}
	return err
}

// makeWritable lets the owner change a directory of the destination. If it cannot, the change fails and says so.
func (c *stageCopy) makeWritable(dir string) {
	if info, err := c.to.Lstat(dir); err == nil && info.IsDir() && info.Mode()&0o700 != 0o700 {
		_ = c.to.Chmod(dir, info.Mode()|0o700)
	}
}
