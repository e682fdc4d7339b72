package session

import (
	"context"

	"rfs"
	"rfs/placement"
)

// Checked has the inodes that the caller of Unlink, Rmdir or Rename has checked. If another client has put a different
// inode in the place of one, the call fails with rfs.ErrStale. 0 allows any inode.
type Checked struct {
	Inode rfs.InodeID // of the name; for Rename, of the old name
	New   rfs.InodeID // of the new name of Rename. RenameNoReplace says that the new name does not exist
}

type checkedKey struct{}

// WithChecked returns a context for one such call. While the cluster has version 1, the names are not compared.
func WithChecked(ctx context.Context, c Checked) context.Context {
	return context.WithValue(ctx, checkedKey{}, c)
}

// checked returns the inodes of WithChecked, if all replicas compare them.
func (c *Client) checked(ctx context.Context) (is Checked) {
	if c.service.Has(placement.Version2) {
		is, _ = ctx.Value(checkedKey{}).(Checked)
	}
	return is
}
