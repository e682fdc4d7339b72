package session

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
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

// Repair corrects what a check of the whole metadata found wrong in c's own Raft group (see Group).
func (c *Client) Repair(ctx context.Context, r *metapb.Repair) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Repair{Repair: r}})
	return inode("repair", rfs.InodeID(r.GetInode()), err)
}

// LostAndFound returns the directory /lost+found or, in a further Raft group, /lost+found/group-N. It makes the
// directory if there is none.
func (c *Client) LostAndFound(ctx context.Context) (rfs.InodeID, error) {
	first := c.groups.first
	dir, err := first.ensureDir(ctx, rfs.RootInode, "lost+found", nil)
	if err != nil || c.number == 0 {
		return dir, err
	}
	return first.ensureDir(ctx, dir, fmt.Sprint("group-", c.number), &metapb.Birth{Group: new(c.number)})
}

func (c *Client) ensureDir(ctx context.Context, dir rfs.InodeID, name string, b *metapb.Birth) (rfs.InodeID, error) {
	op := &metapb.Mknod{Parent: uint64(dir), Name: []byte(name), Mode: attr.TypeDir | 0o700, Birth: b}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: op}})
	if !errors.Is(err, rfs.ErrExist) {
		return rfs.InodeID(rep.GetAttr().GetInode()), entry("make", dir, name, err)
	}
	a, err := c.Lookup(ctx, dir, name)
	return a.Inode, err
}

// IsNameless reports whether a directory that was born in another Raft group than its parent has lost its name. That
// happens when the parent's group goes on from an older state.
func (c *Client) IsNameless(ctx context.Context, top rfs.InodeID) (bool, error) {
	g, err := c.in(ctx, top)
	if err != nil {
		return false, inode("ask for the name of", top, err)
	}
	// A top that is being removed has no entry in its group's root.
	a, err := g.names.Lookup(ctx, rfs.RootInode, top.String())
	if err != nil {
		return false, inode("ask for the name of", top, unlessGone(err))
	}
	outer, err := c.groups.first.in(ctx, a.Outer)
	if err == nil {
		_, err = outer.service.Query(ctx, (&grouppb.Query{Op: &grouppb.Query_Keeps{Keeps: attr.ToPB(&a)}}).Wrap(), 0)
	}
	if err == nil || unlessGone(err) != nil {
		return false, inode("ask for the name of", top, err)
	}
	again, err := g.names.Lookup(ctx, rfs.RootInode, top.String())
	return err == nil && again.Outer == a.Outer, inode("ask for the name of", top, unlessGone(err))
}

// unlessGone returns nil for a group's answer that it lacks something.
func unlessGone(err error) error {
	if remote.IsAnswer(err) && (errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale)) {
		return nil
	}
	return err
}

// AdoptTop gives a directory for which IsNameless holds a name in dir, which must be in the first Raft group.
func (c *Client) AdoptTop(ctx context.Context, top, dir rfs.InodeID, name string) error {
	a, err := c.GetattrLazy(ctx, top)
	if err != nil {
		return err
	}
	op := &grouppb.Adoption{Dir: uint64(dir), Name: []byte(name), Top: attr.ToPB(&a)}
	_, err = c.groups.first.service.Command(ctx, (&grouppb.Command{Op: &grouppb.Command_AdoptTop{AdoptTop: op}}).Wrap())
	return entry("adopt", dir, name, err)
}

// RemoveStub removes the name of a directory that its own Raft group has lost. It is an rmdir that needs no session.
func (c *Client) RemoveStub(ctx context.Context, dir rfs.InodeID, name string, top rfs.InodeID) error {
	c, err := c.in(ctx, dir)
	if err == nil {
		op := &metapb.Unlink{Parent: uint64(dir), Name: []byte(name), Dir: true, Inode: uint64(top)}
		_, err = c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Unlink{Unlink: op}})
	}
	return entry("rmdir", dir, name, err)
}
