package resume

import (
	"cmp"
	"context"
	"errors"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// change is like do, for an operation that changes a directory or attributes. If the session is lost midway, the first
// attempt may have taken effect. The parameter twice is the error that the retry then gets, such as rfs.ErrExist.
// change reports that error as a lost session, so that the caller does not blame another program.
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

// changeAttr is change for a call that returns attributes.
func (fs *FS) changeAttr(ctx context.Context, at rfs.InodeID, twice error, f func(context.Context, *client.FS) (attr.Attr, error)) (a attr.Attr, err error) {
	err = fs.change(ctx, at, twice, func(ctx context.Context, c *client.FS) (err error) {
		a, err = f(ctx, c)
		return err
	})
	return a, err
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

// afterLoss fails the first change, in any directory, after a session has lost changes. It also fails all changes that
// were already in progress then. Otherwise a program could remove its old checkpoint although the new one is gone.
// heard is the value of FS.heard when the change began.
func (fs *FS) afterLoss(heard uint64) error {
	losses := fs.losses.Load()
	if losses == heard {
		return nil
	}
	fs.heard.Store(losses)
	return lost("earlier changes of this client may be lost")
}

// Lost returns an error if an earlier session has lost changes, and no call has failed for that.
func (fs *FS) Lost() error { return fs.afterLoss(fs.heard.Load()) }

// Rename is client.FS.Rename. An exchange is never repeated, since that could undo it. Nor is a rename with a
// whiteout, which could put the whiteout in the place of the file.
func (fs *FS) Rename(ctx context.Context, dir rfs.InodeID, name string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error {
	repeated := false
	return fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) error {
		if err := fs.reportLoss(newDir); err != nil {
			return err
		}
		if repeated && flags&attr.RenameExchange != 0 {
			return lost("%q and %q may have been exchanged", name, newName)
		}
		if repeated && flags&attr.RenameWhiteout != 0 {
			return lost("%q may have been renamed", name)
		}
		err := c.Rename(ctx, dir, name, newDir, newName, flags)
		if repeated && (errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrExist)) {
			return lost("%q may have been renamed: %v", name, err)
		}
		repeated = true
		return err
	})
}

func (fs *FS) Mknod(ctx context.Context, dir rfs.InodeID, name string, spec attr.MknodSpec) (attr.Attr, error) {
	return fs.changeAttr(ctx, dir, rfs.ErrExist, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Mknod(ctx, dir, name, spec) })
}

func (fs *FS) Link(ctx context.Context, id, dir rfs.InodeID, name string) (attr.Attr, error) {
	return fs.changeAttr(ctx, dir, rfs.ErrExist, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Link(ctx, id, dir, name) })
}

func (fs *FS) Unlink(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return fs.changeAttr(ctx, dir, rfs.ErrNotFound, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Unlink(ctx, dir, name) })
}

func (fs *FS) Rmdir(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return fs.changeAttr(ctx, dir, rfs.ErrNotFound, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Rmdir(ctx, dir, name) })
}

func (fs *FS) SyncDir(ctx context.Context, dir rfs.InodeID) error {
	return fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) error { return c.SyncDir(ctx, dir) })
}

func (fs *FS) SyncWholeDir(ctx context.Context, dir rfs.InodeID) error {
	return fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) error { return c.SyncWholeDir(ctx, dir) })
}

// SyncFiles is client.FS.SyncFiles. It does not report data that an earlier session has lost; the next SyncDir of the
// files' directories does.
func (fs *FS) SyncFiles(ctx context.Context, files []rfs.InodeID) error {
	return fs.do(ctx, func(ctx context.Context, c *client.FS) error { return c.SyncFiles(ctx, files) })
}

func (fs *FS) Setattr(ctx context.Context, id rfs.InodeID, set attr.SetAttr) (attr.Attr, error) {
	return fs.changeAttr(ctx, id, nil, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Setattr(ctx, id, set) })
}

func (fs *FS) Setxattr(ctx context.Context, id rfs.InodeID, name string, value []byte, flags attr.XattrFlags) error {
	return fs.change(ctx, id, rfs.ErrExist, func(ctx context.Context, c *client.FS) error { return c.Setxattr(ctx, id, name, value, flags) })
}

func (fs *FS) Removexattr(ctx context.Context, id rfs.InodeID, name string) error {
	return fs.change(ctx, id, rfs.ErrNoAttr, func(ctx context.Context, c *client.FS) error { return c.Removexattr(ctx, id, name) })
}

func (fs *FS) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Lookup(ctx, dir, name) })
}

func (fs *FS) Walk(ctx context.Context, path string) (attr.Attr, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Walk(ctx, path) })
}

func (fs *FS) Getattr(ctx context.Context, id rfs.InodeID) (attr.Attr, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Getattr(ctx, id) })
}

func (fs *FS) Readlink(ctx context.Context, id rfs.InodeID) (string, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (string, error) { return c.Readlink(ctx, id) })
}

func (fs *FS) ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) (list []attr.DirEntry, last bool, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		list, last, err = c.ReadDir(ctx, dir, cookie, limit, plus)
		return err
	})
	return list, last, err
}

func (fs *FS) Getxattr(ctx context.Context, id rfs.InodeID, name string) ([]byte, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) ([]byte, error) { return c.Getxattr(ctx, id, name) })
}

func (fs *FS) Listxattr(ctx context.Context, id rfs.InodeID) ([]string, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) ([]string, error) { return c.Listxattr(ctx, id) })
}

func (fs *FS) StatfsAt(ctx context.Context, id rfs.InodeID) (s attr.Statfs, quota *attr.Account, err error) {
	err = fs.do(ctx, func(ctx context.Context, c *client.FS) (err error) {
		s, quota, err = c.StatfsAt(ctx, id)
		return err
	})
	return s, quota, err
}

func (fs *FS) TestLock(ctx context.Context, id rfs.InodeID, spec attr.LockSpec) (*attr.LockSpec, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (*attr.LockSpec, error) { return c.TestLock(ctx, id, spec) })
}
