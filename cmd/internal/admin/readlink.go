package admin

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"rfs/client"
	"rfs/internal/tree/access"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
)

// Readlink returns a function that reads symbolic links through fs. If fs is nil, the function reads local paths, and
// waits at most timeout for each answer of a mount.
func Readlink(fs *client.FS, timeout time.Duration) subtree.Readlink {
	return func(ctx context.Context, path string) (string, error) {
		if fs == nil {
			return access.LeaveBehind(ctx, timeout, func() (string, error) { return localLink(path) })
		}
		a, err := fs.WalkNoFollow(ctx, path)
		if err != nil || a.Type() != attr.TypeLink {
			return "", err
		}
		return fs.Readlink(ctx, a.Inode)
	}
}

func localLink(path string) (string, error) {
	target, err := os.Readlink(path)
	if errors.Is(err, unix.EINVAL) {
		return "", nil
	}
	return target, errors.Unwrap(err)
}
