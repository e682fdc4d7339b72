package session

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metapb"
)

// The calls for gateways. They need cluster version 5.

// Publish gives files their names, and returns the answer that metapb.Publish describes.
func (c *Client) Publish(ctx context.Context, op *metapb.Publish) (*metapb.Response, error) {
	c, err := c.toChange(ctx, rfs.InodeID(op.GetDir()))
	for _, f := range op.GetFiles() {
		if f.GetInode() != 0 && err == nil { // a border may have appeared on the path since the file was made
			_, err = c.groups.first.together(ctx, rfs.InodeID(f.GetInode()), rfs.InodeID(op.GetDir()))
		}
	}
	if err != nil {
		return nil, inode("publish in", rfs.InodeID(op.GetDir()), err)
	}
	rep, err := c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_Publish{Publish: op}})
	return rep, inode("publish in", rfs.InodeID(op.GetDir()), err)
}

// Xattrs returns all extended attributes of an inode. The caller must not change them.
func (c *Client) Xattrs(ctx context.Context, ino rfs.InodeID) (attr.Xattrs, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return nil, inode("extended attributes of", ino, err)
	}
	all, err := c.readerOf(ino).Xattrs(ctx, ino)
	return all, inode("extended attributes of", ino, err)
}

// Entries looks up several names in a directory, and returns the existing entries in the same order, with attributes.
// It causes the same recalls as Readdir.
func (c *Client) Entries(ctx context.Context, dir rfs.InodeID, names []string) (all []attr.DirEntry, err error) {
	if c, err = c.in(ctx, dir); err != nil {
		return nil, inode("readdir", dir, err)
	}
	for last := false; !last && len(names) > 0; {
		var page []attr.DirEntry
		if page, last, err = c.readerOf(dir).Entries(ctx, dir, names); err != nil {
			return nil, inode("readdir", dir, err)
		}
		if all = append(all, page...); !last {
			names = names[slices.Index(names, all[len(all)-1].Name)+1:]
		}
	}
	return all, inode("readdir", dir, c.crossBorders(ctx, all))
}

func (s *snapshots) Xattrs(ctx context.Context, id rfs.InodeID) (attr.Xattrs, error) {
	if isList(id) {
		return nil, nil
	}
	rep, err := s.Query(ctx, id, dircache.XattrsQuery(rfs.InodeID(present(id))))
	return dircache.XattrsOf(rep.GetXattrs()), err
}

func (s *snapshots) Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, bool, error) {
	if isList(dir) {
		return nil, false, fmt.Errorf("some of the snapshots: %w", rfs.ErrUnsupported)
	}
	return s.readdir(ctx, dir, &metapb.Readdir{Names: dircache.Bytes(names)}, true)
}

// PutRecord stores a value that gateways share. With an empty value it removes the record, and fails with
// rfs.ErrNotFound if there is none. It requires a member's key.
func (c *Client) PutRecord(ctx context.Context, key string, value []byte) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Record{Record: &metapb.Record{Key: []byte(key), Value: value}}})
	return err
}

// Records yields the records whose keys start with prefix, in key order, beginning at from. It requires a member's
// key.
func (c *Client) Records(ctx context.Context, prefix, from string) iter.Seq2[*metapb.Record, error] {
	return func(yield func(*metapb.Record, error) bool) {
		for op := (&metapb.ListRecords{Prefix: []byte(prefix), From: []byte(from)}); ; {
			rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListRecords{ListRecords: op}}, 0)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, r := range rep.GetRecords() {
				if op.From = append(slices.Clone(r.GetKey()), 0); !yield(r, nil) {
					return
				}
			}
			if rep.GetEof() {
				return
			}
		}
	}
}
