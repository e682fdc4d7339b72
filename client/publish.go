package client

import (
	"context"
	"fmt"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file has the calls for gateways, whose files appear whole or not at all. They need cluster version 5.
//
// Publish and PublishBytes fail with rfs.ErrStale if the caller should look the path up again, and with rfs.ErrExist
// if the name exists but must not. In the attributes that they return, only Inode, Size, Mtime and Content are set.

// OpenJoined says that a new file is joined from files that the caller removes afterwards. CloneRange shares ranges of
// any length with it, and its growth needs no space in the quotas.
const OpenJoined OpenFlags = 1 << 18

// Publish gives the file f.Inode its name below a directory. The caller has made it without a name, and has synced it.
func (fs *FS) Publish(ctx context.Context, dir *attr.Attr, f *metapb.Published) (attr.Attr, error) {
	ctx, done := fs.work.Call(ctx)
	defer done()
	rep, err := fs.publish(ctx, &metapb.Publish{Dir: uint64(dir.Inode), Files: []*metapb.Published{f}})
	if err != nil {
		return attr.Attr{}, err
	}
	return publishedBy(rep.GetBatch()[0], f)
}

// PublishBytes makes a file with the bytes p below a directory. It fails with rfs.ErrUnsupported if p is longer than a
// cell or the client lacks memory, and the caller then has to use Publish. The context ends only a wait for a bandwidth
// limit, because concurrent calls share one pack and one command.
func (fs *FS) PublishBytes(ctx context.Context, dir *attr.Attr, p []byte, f *metapb.Published) (attr.Attr, error) {
	if err := fs.awaitLimit(ctx, 0, len(p), anyTime); err != nil {
		return attr.Attr{}, err
	}
	rep, err := fs.publisher.Publish(dir, p, f)
	if err != nil {
		return attr.Attr{}, err
	}
	fs.counts.Written.Add(int64(len(p)))
	return publishedBy(rep, f)
}

func (fs *FS) publish(ctx context.Context, op *metapb.Publish) (*metapb.Response, error) {
	rep, err := fs.meta.Publish(ctx, op)
	if err == nil && len(rep.GetBatch()) != len(op.GetFiles()) {
		return nil, fmt.Errorf("publish %d files: the metadata service has answered for %d", len(op.GetFiles()), len(rep.GetBatch()))
	}
	for _, one := range rep.GetBatch() {
		fs.releaseReplaced(rfs.InodeID(one.GetOffset()))
	}
	return rep, err
}

func publishedBy(rep *metapb.Response, f *metapb.Published) (attr.Attr, error) {
	if err := metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep); err != nil {
		return attr.Attr{}, fmt.Errorf("publish %q: %w", f.GetPath(), err)
	}
	return attr.FromPB(rep.GetAttr()), nil
}

// Xattrs returns all extended attributes of an inode. The caller must not change them.
func (fs *FS) Xattrs(ctx context.Context, id rfs.InodeID) (attr.Xattrs, error) {
	ctx, done := fs.work.Call(ctx)
	defer done()
	return fs.meta.Xattrs(ctx, id)
}

// Entries looks up several names in a directory. It returns the entries that exist, in the order of names, with
// attributes as in ReadDir.
func (fs *FS) Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, error) {
	ctx, done := fs.work.Call(ctx)
	defer done()
	return fs.meta.Entries(ctx, dir, names)
}
