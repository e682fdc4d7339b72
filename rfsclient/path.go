package rfsclient

import (
	"cmp"
	"errors"
	"strings"
	"syscall"

	"rfs"
	"rfs/raftmeta/attr"
)

const (
	// maxSymlinks is how many symbolic links one path may pass, as in Linux.
	maxSymlinks = 40
	// maxWalks limits how often a call resolves its path again because other clients keep removing the inodes that it
	// finds.
	maxWalks = 16
)

// An entry is the last name of a path, in its directory. It need not exist.
type entry struct {
	dir     rfs.InodeID
	name    string    // "." for the root
	attr    attr.Attr // zero if the name does not exist
	slashed bool      // the path ends in a slash, so that it must name a directory
}

func (e *entry) exists() bool { return e.attr.Inode != 0 }

// dots reports whether the path ends in "." or "..", or is the root. Such an entry cannot be removed or renamed.
func (e *entry) dots() bool { return e.name == "." || e.name == ".." }

// walk resolves a path. It follows symbolic links, but a link in the last component only if follow is set.
func (c *Client) walk(path string, follow bool) (e entry, err error) {
	if path == "" {
		return e, syscall.ENOENT
	}
	if strings.ContainsRune(path, 0) {
		return e, syscall.EINVAL
	}
	e.dir = rfs.RootInode
	for followed := 0; ; {
		name, rest, slashed := strings.Cut(strings.TrimLeft(path, "/"), "/")
		last := strings.Trim(rest, "/") == ""
		e.name, e.slashed = cmp.Or(name, "."), slashed
		e.attr, err = c.files.Lookup(c.ctx, e.dir, e.name)
		switch {
		case last && errors.Is(err, rfs.ErrNotFound):
			e.attr = attr.Attr{}
			return e, nil
		case err != nil:
			return e, err
		case e.attr.Type() == attr.TypeLink && (follow || !last):
			if followed++; followed > maxSymlinks {
				return e, syscall.ELOOP
			}
			if path, err = c.files.Readlink(c.ctx, e.attr.Inode); err != nil {
				return e, err
			}
			if strings.HasPrefix(path, "/") {
				e.dir = rfs.RootInode
			}
			if slashed {
				path += "/" + rest
			}
		case last:
			return e, nil
		case !e.attr.IsDir():
			return e, syscall.ENOTDIR
		default:
			e.dir, path = e.attr.Inode, rest
		}
	}
}

// find is walk for a path that must exist.
func (c *Client) find(path string, follow bool) (entry, error) {
	e, err := c.walk(path, follow)
	if err == nil {
		err = e.check()
	}
	return e, err
}

// check returns an error unless the entry exists, and is a directory if its path says so.
func (e *entry) check() error {
	switch {
	case !e.exists():
		return syscall.ENOENT
	case e.slashed && !e.attr.IsDir():
		return syscall.ENOTDIR
	}
	return nil
}

// byPath is like call, for a function that resolves paths. It runs f again if another client has removed an inode that
// f found.
func (c *Client) byPath(f func() error) error {
	return c.call(func() error {
		for range maxWalks {
			if err := f(); !errors.Is(err, rfs.ErrStale) {
				return err
			}
		}
		return syscall.ENOENT
	})
}
