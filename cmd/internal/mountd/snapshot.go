package mountd

import (
	"context"
	"time"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/tree/subtree"
	"rfs/mount"
	"rfs/raftmeta/attr"
)

// CheckSnapshot validates the mount options snapshot and as_of, and returns the time that as_of gives.
func CheckSnapshot(mo *mount.Options) (asOf time.Time, err error) {
	switch {
	case mo.AsOf == "":
	case mo.Snapshot != "":
		return asOf, cli.Usage("mount options snapshot=%s and as_of=%s: give only one", mo.Snapshot, mo.AsOf)
	default:
		if asOf, err = when.ParseTime(mo.AsOf, time.Now()); err != nil {
			return asOf, cli.Usage("mount option as_of=%s: %w", mo.AsOf, err)
		}
	}
	return asOf, nil
}

// snapshotRoot returns the inode and the name of an account's snapshot, which subtree.Choose finds.
func snapshotRoot(ctx context.Context, fs *admin.Files, account rfs.InodeID, name string, asOf time.Time) (rfs.InodeID, string, error) {
	set, _, err := (&subtree.Scope{Service: fs.Cluster.Meta, Dir: account}).Snapshots(ctx)
	if err != nil {
		return 0, "", admin.Plain(err)
	}
	s, err := subtree.Choose(set, name, asOf)
	return attr.InSnapshot(s.GetTag(), account), string(s.GetName()), err
}
