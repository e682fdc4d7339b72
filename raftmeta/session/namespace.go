package session

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The namespace as a client sees it. The service trusts the uid and gid that
// an authenticated client gives, and does not check permissions: the kernel of
// the client does (mount option default_permissions).
//
// A command may wait in the backlog after its call has returned. So it shares no memory with the arguments of the
// call.

func name(op, n string) error {
	if len(n) > rfs.MaxName {
		return fmt.Errorf("%s %.40q...: %w", op, n, rfs.ErrNameTooLong)
	}
	return nil
}

// failed wraps an error with the operation and its object. It returns nil for nil.
func failed(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), err)
}

// entry and inode wrap an error like the function failed. They allocate nothing if err is nil, which matters for calls
// that are answered from memory.
func entry(op string, dir rfs.InodeID, n string, err error) error {
	if err == nil {
		return nil
	}
	return failed(err, "%s %q in %v", op, n, dir)
}

func inode(op string, ino rfs.InodeID, err error) error {
	if err == nil {
		return nil
	}
	return failed(err, "%s %v", op, ino)
}

// Lookup returns the attributes of what name stands for in dir. "." and ".." are allowed.
func (c *Client) Lookup(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	if err := name("lookup", n); err != nil {
		return attr.Attr{}, err
	}
	if n == "." || n == ".." { // these names are not stored as entries
		a, err := c.Getattr(ctx, dir)
		if err == nil && !a.IsDir() {
			err = metapb.Error(wire.OpMeta, wire.StatusNotDir, nil)
		}
		if err == nil && n == ".." {
			a, err = c.Getattr(ctx, a.Parent)
		}
		return a, entry("lookup", dir, n, err)
	}
	c, err := c.in(ctx, dir)
	if err != nil {
		return attr.Attr{}, entry("lookup", dir, n, err)
	}
	a, err := c.lookup(ctx, dir, n)
	if isSnapshotsDir(n) && errors.Is(err, rfs.ErrNotFound) {
		a, err = (*snapshots)(c).enter(ctx, dir)
	}
	return a, entry("lookup", dir, n, err)
}

// Getattr returns the attributes of an inode. If other sessions have the file
// open for writing they are asked for its size first.
func (c *Client) Getattr(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return attr.Attr{}, inode("getattr", ino, err)
	}
	a, err := c.readerOf(ino).Getattr(ctx, ino, true)
	return shown(a), inode("getattr", ino, err)
}

// GetattrLazy is like Getattr but does not ask the writers, so Size and Mtime may lag if Attr.Writers is set.
func (c *Client) GetattrLazy(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return attr.Attr{}, inode("getattr", ino, err)
	}
	a, err := c.readerOf(ino).Getattr(ctx, ino, false)
	return shown(a), inode("getattr", ino, err)
}

// Setattr changes attributes and returns them all.
func (c *Client) Setattr(ctx context.Context, ino rfs.InodeID, set attr.SetAttr) (attr.Attr, error) {
	c, err := c.toChange(ctx, ino)
	if err != nil {
		return attr.Attr{}, inode("setattr", ino, err)
	}
	cmd := &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{
		Inode: uint64(ino), Mode: copyOf(set.Mode), Uid: copyOf(set.UID), Gid: copyOf(set.GID), Size: copyOf(set.Size),
		Atime: copyOf(set.Atime), Mtime: copyOf(set.Mtime), Ctime: copyOf(set.Ctime), Tag: attr.TagToPB(set.Tag),
		Commit: c.commitOf(ino, set.Commit), Sparse: set.Size != nil && c.service.Has(withSparseGrowth),
	}}}
	a, err := c.names.Setattr(ctx, cmd)
	return shown(a), inode("setattr", ino, c.used(ctx, err))
}

// copyOf returns a copy of an optional value.
func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// Create makes a file and opens it, in one command. Without spec.Excl it opens an existing file. An empty name makes a
// file without a name (O_TMPFILE): Link can name it; else its last close deletes it.
func (c *Client) Create(ctx context.Context, dir rfs.InodeID, n string, spec attr.CreateSpec) (attr.OpenResult, error) {
	if err := name("create", n); err != nil {
		return attr.OpenResult{}, err
	}
	c, err := c.toChange(ctx, dir)
	if err != nil {
		return attr.OpenResult{}, entry("create", dir, n, err)
	}
	op := &metapb.Create{Parent: uint64(dir), Name: []byte(n), Uid: spec.UID, Gid: spec.GID, Excl: spec.Excl, Open: uint32(spec.Open)}
	op.Mode, op.Umask = c.masked(spec.Mode, spec.Umask)
	res, err := c.names.Make(ctx, &metapb.Command{Op: &metapb.Command_Create{Create: op}}, op)
	c.made(&res.Attr)
	return res, entry("create", dir, n, c.used(ctx, err))
}

// masked returns the mode and the umask to send. For replicas of release 0.1, which know no umask, it applies the
// umask itself.
func (c *Client) masked(mode, umask uint32) (uint32, uint32) {
	if !c.service.Has(withUmasks) {
		return mode &^ (umask & attr.Permissions), 0
	}
	return mode, umask
}

// Mknod makes a file, directory, symbolic link, device node, FIFO or socket.
func (c *Client) Mknod(ctx context.Context, dir rfs.InodeID, n string, spec attr.MknodSpec) (attr.Attr, error) {
	if err := name("mknod", n); err != nil {
		return attr.Attr{}, err
	}
	c, err := c.toChange(ctx, dir)
	if err != nil {
		return attr.Attr{}, entry("mknod", dir, n, err)
	}
	op := &metapb.Mknod{Parent: uint64(dir), Name: []byte(n), Uid: spec.UID, Gid: spec.GID, Rdev: spec.Rdev, Target: []byte(spec.Target)}
	if op.Birth, err = c.birthOf(ctx, spec.Birth); err != nil {
		return attr.Attr{}, entry("mknod", dir, n, err)
	}
	op.Mode, op.Umask = c.masked(spec.Mode, spec.Umask)
	res, err := c.names.Make(ctx, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: op}}, op)
	c.made(&res.Attr)
	return shown(res.Attr), entry("mknod", dir, n, c.used(ctx, err))
}

// Mkdir makes a directory.
func (c *Client) Mkdir(ctx context.Context, dir rfs.InodeID, n string, mode, uid, gid uint32) (attr.Attr, error) {
	return c.Mknod(ctx, dir, n, attr.MknodSpec{Mode: attr.TypeDir | mode&^attr.TypeMask, UID: uid, GID: gid})
}

// Symlink makes a symbolic link to target.
func (c *Client) Symlink(ctx context.Context, dir rfs.InodeID, n, target string, uid, gid uint32) (attr.Attr, error) {
	return c.Mknod(ctx, dir, n, attr.MknodSpec{Mode: attr.TypeLink | 0o777, UID: uid, GID: gid, Target: target})
}

// Readlink returns the target of a symbolic link.
func (c *Client) Readlink(ctx context.Context, ino rfs.InodeID) (string, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return "", inode("readlink", ino, err)
	}
	target, err := c.readerOf(ino).Readlink(ctx, ino)
	return target, inode("readlink", ino, err)
}

// Link gives an inode, not a directory, one more name.
func (c *Client) Link(ctx context.Context, ino, dir rfs.InodeID, n string) (attr.Attr, error) {
	if err := name("link", n); err != nil {
		return attr.Attr{}, err
	}
	c, err := c.together(ctx, ino, dir)
	if err != nil {
		return attr.Attr{}, entry("link", dir, n, err)
	}
	a, err := c.names.Link(ctx, &metapb.Link{Inode: uint64(ino), Parent: uint64(dir), Name: []byte(n)})
	return a, entry("link", dir, n, c.used(ctx, err))
}

// Unlink removes the name of a non-directory, and returns the inode's new attributes. An open file lives on without a
// name until its last close.
func (c *Client) Unlink(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	c, err := c.toChange(ctx, dir)
	if err != nil {
		return attr.Attr{}, entry("unlink", dir, n, err)
	}
	a, err := c.names.Unlink(ctx, c.removal(ctx, dir, n, false))
	return a, entry("unlink", dir, n, c.used(ctx, err))
}

// Rmdir removes an empty directory, and returns its last attributes.
func (c *Client) Rmdir(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	err := c.leaveBorder(ctx, dir, n)
	if err == nil {
		c, err = c.toChange(ctx, dir)
	}
	if err != nil {
		return attr.Attr{}, entry("rmdir", dir, n, err)
	}
	a, err := c.names.Unlink(ctx, c.removal(ctx, dir, n, true))
	return a, entry("rmdir", dir, n, c.used(ctx, err))
}

func (c *Client) removal(ctx context.Context, dir rfs.InodeID, n string, isDir bool) *metapb.Unlink {
	is := c.checked(ctx)
	op := &metapb.Unlink{Parent: uint64(dir), Name: []byte(n), Dir: isDir, Inode: uint64(is.Inode)}
	if c.service.Has(withRemovers) {
		op.Process, op.Own = is.Process, is.Own
	}
	return op
}

// Rename moves a name. It replaces an existing destination unless flags say otherwise.
func (c *Client) Rename(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error {
	_, err := c.rename(ctx, dir, n, newDir, newName, flags)
	return err
}

// RenameHold is Rename that keeps the replaced file open for the session if it lost its last name and nobody has it
// open. So concurrent opens of the new name always find a file: a client that has just looked the name up can still
// open the old one. RenameHold returns the inode of that file, or 0. The session has it open for reading until
// Release(inode, OpenRead).
func (c *Client) RenameHold(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) (rfs.InodeID, error) {
	rep, err := c.rename(ctx, dir, n, newDir, newName, flags|attr.RenameHold)
	if err != nil || rep.GetOpen() == nil {
		return 0, err
	}
	return rfs.InodeID(rep.GetAttr().GetInode()), nil
}

func (c *Client) rename(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) (*metapb.Response, error) {
	if err := name("rename to", newName); err != nil {
		return nil, err
	}
	c, err := c.together(ctx, dir, newDir)
	if err != nil {
		return nil, entry("rename", dir, n, err)
	}
	is := c.checked(ctx)
	op := &metapb.Rename{
		Parent: uint64(dir), Name: []byte(n), NewParent: uint64(newDir), NewName: []byte(newName), Flags: uint32(flags &^ attr.RenameWhiteout),
		Inode: uint64(is.Inode), NewInode: uint64(is.New),
	}
	if flags&attr.RenameWhiteout != 0 {
		if flags&attr.RenameExchange != 0 || !c.service.Has(withWhiteouts) {
			return nil, entry("rename with a whiteout", dir, n, rfs.ErrInvalid)
		}
		op.Whiteout = &metapb.Mknod{Uid: is.UID, Gid: is.GID}
	}
	rep, err := c.names.Rename(ctx, op)
	return rep, entry("rename", dir, n, c.used(ctx, err))
}

// Readdir returns the entries of a directory that follow cookie (0: from the start), and whether it has reached the
// end. It returns at most limit entries (0: as many as fit a message), with attributes if plus is set. It omits "."
// and "..", for which the caller may use the cookies below 16.
//
// An entry that exists throughout the listing is returned exactly once, whatever else changes.
func (c *Client) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	c, err := c.in(ctx, dir)
	if err != nil {
		return nil, false, inode("readdir", dir, err)
	}
	list, last, err := c.readerOf(dir).Readdir(ctx, dir, cookie, limit, plus)
	if err == nil && plus {
		if err = c.crossBorders(ctx, list); err != nil {
			list, last = nil, false
		}
	}
	return list, last, inode("readdir", dir, err)
}

// SetPool sets the pool for new files in a directory. New subdirectories inherit it.
func (c *Client) SetPool(ctx context.Context, dir rfs.InodeID, pool rfs.PoolID) error {
	c, err := c.in(ctx, dir)
	if err != nil {
		return inode("set the pool of", dir, err)
	}
	_, err = c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_SetLayout{SetLayout: &metapb.SetLayout{Inode: uint64(dir), Pool: uint32(pool)}}})
	return inode("set the pool of", dir, err)
}

// Getxattr returns an extended attribute.
func (c *Client) Getxattr(ctx context.Context, ino rfs.InodeID, n string) ([]byte, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return nil, inode("getxattr "+n+" of", ino, err)
	}
	v, err := c.readerOf(ino).Getxattr(ctx, ino, n)
	return v, inode("getxattr "+n+" of", ino, err)
}

// Setxattr sets an extended attribute.
func (c *Client) Setxattr(ctx context.Context, ino rfs.InodeID, n string, value []byte, flags attr.XattrFlags) error {
	if err := name("setxattr", n); err != nil {
		return err
	}
	if len(value) > attr.MaxXattr {
		return fmt.Errorf("setxattr %s of %v: %d bytes: at most %d: %w", n, ino, len(value), attr.MaxXattr, rfs.ErrNoSpace)
	}
	c, err := c.toChange(ctx, ino)
	if err != nil {
		return inode("setxattr "+n+" of", ino, err)
	}
	err = c.names.Setxattr(ctx, &metapb.Setxattr{Inode: uint64(ino), Name: []byte(n), Value: slices.Clone(value), Flags: uint32(flags)})
	return inode("setxattr "+n+" of", ino, c.used(ctx, err))
}

// Listxattr returns the names of the extended attributes, in order.
func (c *Client) Listxattr(ctx context.Context, ino rfs.InodeID) ([]string, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return nil, inode("listxattr", ino, err)
	}
	names, err := c.readerOf(ino).Listxattr(ctx, ino)
	return names, inode("listxattr", ino, err)
}

// Removexattr removes an extended attribute.
func (c *Client) Removexattr(ctx context.Context, ino rfs.InodeID, n string) error {
	c, err := c.toChange(ctx, ino)
	if err != nil {
		return inode("removexattr "+n+" of", ino, err)
	}
	return inode("removexattr "+n+" of", ino, c.used(ctx, c.names.Removexattr(ctx, ino, n)))
}

// Statfs returns the space of the cluster.
func (c *Client) Statfs(ctx context.Context) (attr.Statfs, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_Statfs{Statfs: &metapb.StatfsQuery{}}}, 0)
	if err != nil {
		return attr.Statfs{}, fmt.Errorf("statfs: %w", err)
	}
	s := rep.GetStatfs()
	f := attr.Statfs{Capacity: s.GetCapacity(), Used: s.GetUsed(), Usable: s.GetUsable(), Free: s.GetFree(), Avail: s.GetAvail(), Inodes: s.GetInodes()}
	if s.Avail == nil { // release 0.1 does not say
		f.Avail = f.Free
	}
	return f, nil
}

// Checked has the inodes that the caller of Unlink, Rmdir or Rename has checked. If another client has put a different
// inode in the place of one, the call fails with rfs.ErrStale. 0 allows any inode.
type Checked struct {
	Inode rfs.InodeID // expected under the name; for Rename, under the old name
	New   rfs.InodeID // expected under Rename's new name; use RenameNoReplace to expect none
	// Process is the id of the process that calls Unlink or Rmdir, and Own says that it has made the inode or opened
	// it for writing. The trash keeps both, so that a restore can tell a program's own cleanup from a mistake.
	Process uint32
	Own     bool
	// UID and GID are the caller of Rename, who owns the device that attr.RenameWhiteout leaves.
	UID, GID uint32
}

type checkedKey struct{}

// WithChecked returns a context that passes c to one Unlink, Rmdir or Rename. Cluster version 1 ignores it.
func WithChecked(ctx context.Context, c Checked) context.Context {
	return context.WithValue(ctx, checkedKey{}, c)
}

// CheckedIn returns the argument of WithChecked, or the zero value.
func CheckedIn(ctx context.Context) Checked {
	is, _ := ctx.Value(checkedKey{}).(Checked)
	return is
}

// checked returns the inodes of WithChecked, if all replicas compare them.
func (c *Client) checked(ctx context.Context) (is Checked) {
	if c.service.Has(withCheckedInodes) {
		is = CheckedIn(ctx)
	}
	return is
}
