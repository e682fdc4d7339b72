package resume

import (
	"cmp"
	"context"
	"errors"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// change is do for a change of a directory or of attributes. If the session was lost during the change, the service may have carried it
// out. The repetition then fails with twice, which is not passed on: the caller might take it for another program's doing.
func (fs *FS) change(ctx context.Context, at rfs.InodeID, twice error, f func(context.Context, *client.FS) error) error {
	repeated, heard := false, fs.heard.Load()
	return fs.do(ctx, func(ctx context.Context, c *client.FS) error {
		if err := cmp.Or(fs.reportLoss(at), fs.afterLoss(heard)); err != nil {
			return err
		}
		err := f(ctx, c)
		if repeated && err != nil && errors.Is(err, twice) {
			return lost("a change of %v may have taken effect: %v", at, err)
		}
		repeated = true
		return err
	})
}

// reportLoss returns an error, once, if changes of an inode were lost with a session.
func (fs *FS) reportLoss(id rfs.InodeID) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if _, ok := fs.unreported[id]; !ok {
		return nil
	}
	delete(fs.unreported, id)
	return lost("the last changes of %v may be lost", id)
}

// afterLoss returns an error for the first change after changes were lost, wherever these were, and for all changes that began before that one
// had failed. Else a program could remove its old checkpoint though the new one is gone. heard is FS.heard when the change began.
func (fs *FS) afterLoss(heard uint64) error {
	losses := fs.losses.Load()
	if losses == heard {
		return nil
	}
	fs.heard.Store(losses)
	return lost("earlier changes of this client may be lost")
}

// Rename is client.FS.Rename. An exchange is never repeated, since that could undo it.
func (fs *FS) Rename(ctx context.Context, dir rfs.InodeID, name string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error {
	repeated := false
	return fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) error {
		if err := fs.reportLoss(newDir); err != nil {
			return err
		}
		if repeated && flags&attr.RenameExchange != 0 {
			return lost("%q and %q may have been exchanged", name, newName)
		}
		err := c.Rename(ctx, dir, name, newDir, newName, flags)
		if repeated && (errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrExist)) {
			return lost("%q may have been renamed: %v", name, err)
		}
		repeated = true
		return err
	})
}

// Mknod is client.FS.Mknod.
func (fs *FS) Mknod(ctx context.Context, dir rfs.InodeID, name string, spec attr.MknodSpec) (a attr.Attr, err error) {
	err = fs.change(ctx, dir, rfs.ErrExist, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Mknod(ctx, dir, name, spec)
		return err
	})
	return a, err
}

// Link is client.FS.Link.
func (fs *FS) Link(ctx context.Context, id, dir rfs.InodeID, name string) (a attr.Attr, err error) {
	err = fs.change(ctx, dir, rfs.ErrExist, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Link(ctx, id, dir, name)
		return err
	})
	return a, err
}

// Unlink is client.FS.Unlink.
func (fs *FS) Unlink(ctx context.Context, dir rfs.InodeID, name string) (a attr.Attr, err error) {
	err = fs.change(ctx, dir, rfs.ErrNotFound, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Unlink(ctx, dir, name)
		return err
	})
	return a, err
}

// Rmdir is client.FS.Rmdir.
func (fs *FS) Rmdir(ctx context.Context, dir rfs.InodeID, name string) (a attr.Attr, err error) {
	err = fs.change(ctx, dir, rfs.ErrNotFound, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Rmdir(ctx, dir, name)
		return err
	})
	return a, err
}

// SyncDir is client.FS.SyncDir.
func (fs *FS) SyncDir(ctx context.Context, dir rfs.InodeID) error {
	return fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) error { return c.SyncDir(ctx, dir) })
}

// Setattr is client.FS.Setattr.
func (fs *FS) Setattr(ctx context.Context, id rfs.InodeID, set attr.SetAttr) (a attr.Attr, err error) {
	err = fs.change(ctx, id, nil, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Setattr(ctx, id, set)
		return err
	})
	return a, err
}

// Setxattr is client.FS.Setxattr.
func (fs *FS) Setxattr(ctx context.Context, id rfs.InodeID, name string, value []byte, flags attr.XattrFlags) error {
	return fs.change(ctx, id, rfs.ErrExist, func(ctx context.Context, c *client.FS) error { return c.Setxattr(ctx, id, name, value, flags) })
}

// Removexattr is client.FS.Removexattr.
func (fs *FS) Removexattr(ctx context.Context, id rfs.InodeID, name string) error {
	return fs.change(ctx, id, rfs.ErrNoAttr, func(ctx context.Context, c *client.FS) error { return c.Removexattr(ctx, id, name) })
}

// Lookup is client.FS.Lookup.
func (fs *FS) Lookup(ctx context.Context, dir rfs.InodeID, name string) (a attr.Attr, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Lookup(ctx, dir, name)
		return err
	})
	return a, err
}

// Getattr is client.FS.Getattr.
func (fs *FS) Getattr(ctx context.Context, id rfs.InodeID) (a attr.Attr, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		a, err = c.Getattr(ctx, id)
		return err
	})
	return a, err
}

// Readlink is client.FS.Readlink.
func (fs *FS) Readlink(ctx context.Context, id rfs.InodeID) (target string, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		target, err = c.Readlink(ctx, id)
		return err
	})
	return target, err
}

// ReadDir is client.FS.ReadDir.
func (fs *FS) ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) (list []attr.DirEntry, last bool, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		list, last, err = c.ReadDir(ctx, dir, cookie, limit, plus)
		return err
	})
	return list, last, err
}

// Getxattr is client.FS.Getxattr.
func (fs *FS) Getxattr(ctx context.Context, id rfs.InodeID, name string) (value []byte, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		value, err = c.Getxattr(ctx, id, name)
		return err
	})
	return value, err
}

// Listxattr is client.FS.Listxattr.
func (fs *FS) Listxattr(ctx context.Context, id rfs.InodeID) (names []string, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		names, err = c.Listxattr(ctx, id)
		return err
	})
	return names, err
}

// StatfsAt is client.FS.StatfsAt.
func (fs *FS) StatfsAt(ctx context.Context, id rfs.InodeID) (s attr.Statfs, quota *attr.Account, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		s, quota, err = c.StatfsAt(ctx, id)
		return err
	})
	return s, quota, err
}

// TestLock is client.FS.TestLock.
func (fs *FS) TestLock(ctx context.Context, id rfs.InodeID, spec attr.LockSpec) (other *attr.LockSpec, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		other, err = c.TestLock(ctx, id, spec)
		return err
	})
	return other, err
}
