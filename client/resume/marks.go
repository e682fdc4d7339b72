package resume

import (
	"context"

	"rfs/client"
	"rfs/raftmeta/attr"
)

func (fs *FS) SyncSpans(ctx context.Context, files []attr.Attr, span int) error {
	return fs.do(ctx, func(ctx context.Context, c *client.FS) error { return c.SyncSpans(ctx, files, span) })
}

func (f *File) LeafMarks(ctx context.Context, span int) ([]uint64, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) ([]uint64, error) { return h.LeafMarks(ctx, span) })
}
