package connect

import (
	"context"
	"os"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// OwnRoot makes this process's user the owner of the root directory, so that a user can write to a cluster of their
// own. It does nothing unless root owns the directory.
func OwnRoot(ctx context.Context, meta *session.Client) error {
	uid, gid := uint32(os.Getuid()), uint32(os.Getgid())
	if uid == 0 {
		return nil
	}
	root, err := meta.Getattr(ctx, rfs.RootInode)
	if err == nil && root.UID == 0 {
		_, err = meta.Setattr(ctx, rfs.RootInode, attr.SetAttr{UID: &uid, GID: &gid})
	}
	return err
}
