package rfsclient

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"rfs/client"
	"rfs/raftmeta/attr"
)

// Open opens a file or directory for reading.
func (c *Client) Open(name string) (*File, error) { return c.OpenFile(name, os.O_RDONLY, 0) }

// Create opens a file for reading and writing. It truncates the file, or makes it with the mode 0666, less the umask.
func (c *Client) Create(name string) (*File, error) {
	return c.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o666)
}

// OpenFile opens a file as os.OpenFile does. flag is one of os.O_RDONLY, os.O_WRONLY and os.O_RDWR, with any of
// os.O_APPEND, os.O_CREATE, os.O_EXCL, os.O_SYNC and os.O_TRUNC. Other flags fail with fs.ErrInvalid. FIFOs, sockets
// and devices fail with errors.ErrUnsupported.
func (c *Client) OpenFile(name string, flag int, perm fs.FileMode) (*File, error) {
	const known = syscall.O_ACCMODE | os.O_APPEND | os.O_CREATE | os.O_EXCL | os.O_SYNC | os.O_TRUNC
	if flag&^known != 0 || flag&syscall.O_ACCMODE == syscall.O_ACCMODE {
		return nil, pathError("open", name, fmt.Errorf("flags %#x: use only the O_ flags of package os: %w", flag, fs.ErrInvalid))
	}
	f := &File{c: c, name: name, flag: flag}
	if err := c.byPath(func() error { return f.open(perm) }); err != nil {
		return nil, pathError("open", name, err)
	}
	return f, nil
}

func (f *File) open(perm fs.FileMode) error {
	c := f.c
	create := f.flag&os.O_CREATE != 0
	exclusive := create && f.flag&os.O_EXCL != 0
	e, err := c.walk(f.name, !exclusive)
	switch {
	case err != nil:
		return err
	case create && e.slashed && !e.dots():
		return syscall.EISDIR
	case create && !e.exists():
		spec := attr.CreateSpec{Mode: unixMode(perm), Umask: c.umask, UID: c.uid, GID: c.gid, Excl: exclusive}
		f.data, e.attr, err = c.files.Create(c.ctx, e.dir, e.name, spec, f.openFlags())
		f.inode = e.attr.Inode
		return err
	case exclusive:
		return syscall.EEXIST
	}
	if err := e.check(); err != nil {
		return err
	}
	f.inode = e.attr.Inode
	switch {
	case e.attr.IsRegular():
		f.data, err = c.files.Open(c.ctx, f.inode, f.openFlags())
		return err
	case !e.attr.IsDir():
		return syscall.EOPNOTSUPP
	case f.writes() || f.flag&(os.O_CREATE|os.O_TRUNC) != 0:
		return syscall.EISDIR
	}
	return nil
}

func (f *File) reads() bool   { return f.flag&syscall.O_ACCMODE != os.O_WRONLY }
func (f *File) writes() bool  { return f.flag&syscall.O_ACCMODE != os.O_RDONLY }
func (f *File) appends() bool { return f.flag&os.O_APPEND != 0 }

func (f *File) openFlags() (flags client.OpenFlags) {
	if f.reads() {
		flags |= client.OpenRead
	}
	if f.writes() {
		flags |= client.OpenWrite
	}
	if f.writes() && f.appends() {
		flags |= client.OpenAppend
	}
	if f.flag&os.O_TRUNC != 0 {
		flags |= client.OpenTruncate
	}
	if f.flag&os.O_SYNC != 0 {
		flags |= client.OpenSync
	}
	return flags
}
