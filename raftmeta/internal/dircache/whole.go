package dircache

import (
	"bytes"
	"context"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The calls of gateways, which want all about a file at once.

// Xattrs returns all extended attributes of an inode. The caller must not change them.
func (c *Cache) Xattrs(ctx context.Context, ino rfs.InodeID) (attr.Xattrs, error) {
	if all, known := c.xattrsHere(ino); known {
		return all, nil
	}
	q := c.beginQuestion(spot{inode: ino})
	rep, err := c.Query(ctx, ino, XattrsQuery(ino))
	all, size := XattrsOf(rep.GetXattrs()), 0
	for name, value := range all {
		size += len(name) + len(value)
	}
	c.recordOfFile(q, func(f *localFile) {
		if err == nil && size <= maxHere && !f.private {
			f.xattrs = &all
		}
	})
	return all, err
}

// XattrsQuery returns the query for all extended attributes of an inode.
func XattrsQuery(ino rfs.InodeID) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Listxattr{Listxattr: &metapb.Listxattr{Inode: uint64(ino), Values: true}}}
}

// XattrsOf returns the extended attributes in a message, or nil if there is none.
func XattrsOf(x *metapb.Xattrs) attr.Xattrs {
	if x == nil || len(x.GetNames()) != len(x.GetValues()) {
		return nil
	}
	all := make(attr.Xattrs, len(x.GetNames()))
	for i, name := range x.GetNames() {
		all[string(name)] = x.GetValues()[i]
	}
	return all
}

// Entries is Readdir with attributes for some names. It asks the service in any case.
func (c *Cache) Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, bool, error) {
	if err := c.backlog.Flush(ctx, dir, anyGroup); err != nil {
		return nil, false, err
	}
	q := readdirQuery(dir, 0, 0, true)
	q.GetReaddir().Names = Bytes(names)
	rep, err := c.service.Query(ctx, q, readdirRoom)
	return c.entriesOf(rep), rep.GetEof(), err
}

// Bytes returns names as messages have them.
func Bytes(names []string) [][]byte {
	all := make([][]byte, len(names))
	for i, name := range names {
		all[i] = []byte(name)
	}
	return all
}

// publishedSpots returns the names in its directory that a Publish may change, and the files that it says it replaces.
func publishedSpots(op *metapb.Publish) (ps []spot) {
	for _, f := range op.GetFiles() {
		name, _, _ := bytes.Cut(f.GetPath(), []byte("/"))
		if ps = append(ps, spot{rfs.InodeID(op.GetDir()), string(name)}); f.GetReplaces() != 0 {
			ps = append(ps, spot{inode: rfs.InodeID(f.GetReplaces())})
		}
	}
	return ps
}
