package session

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Extents returns a page of the file's extents that end after the offset from. The page is complete up to the offset
// upTo. of.Version says which version of the extents it describes.
func (c *Client) Extents(ctx context.Context, ino rfs.InodeID, from int64) (all []attr.Extent, upTo int64, of attr.Shared, err error) {
	if c, err = c.in(ctx, ino); err != nil {
		return nil, 0, of, inode("extents of", ino, err)
	}
	rep, err := c.readerOf(ino).Query(ctx, ino, &metapb.Query{Op: &metapb.Query_GetExtents{GetExtents: &metapb.GetExtents{Inode: present(ino), From: from}}})
	for _, x := range rep.GetExtents().GetAll() {
		all = append(all, attr.ExtentFromPB(x))
	}
	return all, rep.GetExtents().GetTo(), attr.SharedFromPB(rep.GetExtents().GetShared()), inode("extents of", ino, err)
}

// Unshare drops the extents in a stripe of a file, whose bytes the caller has copied to the file's object and made
// durable.
func (c *Client) Unshare(ctx context.Context, ino, object rfs.InodeID, stripe uint32) (attr.Attr, error) {
	return c.UnshareBytes(ctx, &metapb.Unshare{Inode: uint64(ino), Object: uint64(object), Stripe: stripe})
}

// UnshareBytes drops some bytes from the extents of a file. The caller has made them durable in the file's object.
func (c *Client) UnshareBytes(ctx context.Context, op *metapb.Unshare) (attr.Attr, error) {
	c, err := c.in(ctx, rfs.InodeID(op.GetInode()))
	if err != nil {
		return attr.Attr{}, inode("unshare bytes of", rfs.InodeID(op.GetInode()), err)
	}
	rep, err := c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_Unshare{Unshare: op}})
	return attr.FromPB(rep.GetAttr()), inode("unshare bytes of", rfs.InodeID(op.GetInode()), err)
}

// Clone makes ino share a range of source, starting at the offset at, and returns how many bytes were cloned. It fails
// with rfs.ErrUnsupported if the bytes have to be copied instead. Because ino gets a new object, the session must be
// its only user and must not modify it meanwhile. For the same reason Clone retries until it has an answer or ctx
// ends.
func (c *Client) Clone(ctx context.Context, ino rfs.InodeID, at int64, source rfs.InodeID, of attr.Range) (attr.Attr, int64, error) {
	c, err := c.together(ctx, source, ino)
	if errors.Is(err, rfs.ErrCrossDevice) { // a group counts only its own references to an object
		err = rfs.ErrUnsupported
	}
	if err != nil {
		return attr.Attr{}, 0, inode("clone to", ino, err)
	}
	op := &metapb.Clone{Inode: uint64(ino), To: at, Source: present(source), From: of.From, Length: of.To - of.From}
	op.Snapshot, _ = attr.SnapshotOf(source)
	rep, err := c.names.Sender.Insist(ctx, &metapb.Command{Op: &metapb.Command_Clone{Clone: op}})
	return attr.FromPB(rep.GetAttr()), rep.GetOffset(), inode("clone to", ino, err)
}
