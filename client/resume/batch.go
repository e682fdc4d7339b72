package resume

import (
	"context"

	"rfs/client"
)

// TryReads is client.FS.TryReads. If the session is lost, it reports all reads as not done instead of waiting for the
// next one.
func (fs *FS) TryReads(ctx context.Context, n int, read func(i int) (f *File, p []byte, off int64), done func(i, got int, ok bool)) {
	lost, _ := fs.term.Load().try(ctx, func(ctx context.Context, c *client.FS) error {
		c.TryReads(ctx, n, func(i int) (*client.File, []byte, int64) {
			if f, p, off := read(i); f != nil && f.err() == nil {
				return f.handle.Load(), p, off
			}
			return nil, nil, 0
		}, done)
		return nil
	})
	for i := 0; lost && i < n; i++ {
		done(i, 0, false)
	}
}
