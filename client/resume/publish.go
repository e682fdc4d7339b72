package resume

import (
	"context"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

func (fs *FS) Publish(ctx context.Context, dir *attr.Attr, f *metapb.Published) (attr.Attr, error) {
	return fs.publish(ctx, dir, f, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.Publish(ctx, dir, f) })
}

func (fs *FS) PublishBytes(ctx context.Context, dir *attr.Attr, p []byte, f *metapb.Published) (attr.Attr, error) {
	return fs.publish(ctx, dir, f, func(ctx context.Context, c *client.FS) (attr.Attr, error) { return c.PublishBytes(ctx, dir, p, f) })
}

// publish never repeats a call, since that could replace a newer file.
func (fs *FS) publish(ctx context.Context, dir *attr.Attr, f *metapb.Published, do func(context.Context, *client.FS) (attr.Attr, error)) (attr.Attr, error) {
	repeated := false
	return fs.changeAttr(ctx, dir.Inode, nil, func(ctx context.Context, c *client.FS) (attr.Attr, error) {
		if repeated {
			return attr.Attr{}, lost("%q may have been published", f.GetPath())
		}
		repeated = true
		return do(ctx, c)
	})
}

func (fs *FS) Xattrs(ctx context.Context, id rfs.InodeID) (attr.Xattrs, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) (attr.Xattrs, error) { return c.Xattrs(ctx, id) })
}

func (fs *FS) Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, error) {
	return ask(ctx, fs, func(ctx context.Context, c *client.FS) ([]attr.DirEntry, error) { return c.Entries(ctx, dir, names) })
}
