package connect

import (
	"context"
	"errors"
	"os"

	"rfs"
	"rfs/raftmeta/attr"
)

// OwnRoot makes this process's user the owner of the root directory, so that a user can write to a cluster of their
// own. It does nothing unless root owns the directory. It calls open for a connection, and closes that.
func OwnRoot(ctx context.Context, open func() (*Cluster, error)) error {
	if os.Getuid() == 0 {
		return nil
	}
	return giveRoot(ctx, open, uint32(os.Getuid()), uint32(os.Getgid()))
}

func giveRoot(ctx context.Context, open func() (*Cluster, error), uid, gid uint32) error {
	c, err := open()
	if err != nil {
		return err
	}
	fs, err := c.Files(ctx)
	if err != nil {
		return errors.Join(err, c.Close())
	}
	root, err := fs.Getattr(ctx, rfs.RootInode)
	if err == nil && root.UID == 0 {
		_, err = fs.Setattr(ctx, rfs.RootInode, attr.SetAttr{UID: &uid, GID: &gid})
	}
	return errors.Join(err, fs.Close(ctx), c.Close())
}
