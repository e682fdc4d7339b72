package session

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// GrowFile raises a file's size to match its bytes on the targets. No client may be writing the file. GrowFile never
// makes a file shorter.
func (c *Client) GrowFile(ctx context.Context, ino rfs.InodeID, size int64) error {
	c, err := c.in(ctx, ino)
	if err != nil {
		return inode("correct the size of", ino, err)
	}
	_, err = c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: uint64(ino), Size: size}}})
	return inode("correct the size of", ino, err)
}

// Repair corrects what a check of the whole metadata found wrong.
func (c *Client) Repair(ctx context.Context, r *metapb.Repair) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Repair{Repair: r}})
	return inode("repair", rfs.InodeID(r.GetInode()), err)
}

// LostAndFound returns the directory /lost+found. It makes the directory if there is none.
func (c *Client) LostAndFound(ctx context.Context) (rfs.InodeID, error) {
	const name = "lost+found"
	op := &metapb.Mknod{Parent: uint64(rfs.RootInode), Name: []byte(name), Mode: attr.TypeDir | 0o700}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: op}})
	if err == nil {
		return rfs.InodeID(rep.GetAttr().GetInode()), nil
	}
	if !errors.Is(err, rfs.ErrExist) {
		return 0, inode("make /"+name+" in", rfs.RootInode, err)
	}
	a, err := c.Lookup(ctx, rfs.RootInode, name)
	return a.Inode, err
}
