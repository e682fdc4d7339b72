package state

import (
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Trees (attr.TreeOf). A session that reads many directories can get a read delegation for a whole tree, with one
// command and one record. Every change that goes through the service checks for such a delegation above its directory.
// No new write delegations are granted inside the tree.
//
// Existing write delegations stay in force. A session therefore sends a query for each directory before it relies on
// the tree (cover). Like any other query, it recalls a write delegation of that directory. One ListTree covers and
// lists many directories, and leaves out those that would need a recall.

// treeAbove returns the highest tree over a directory for which held is true, or 0. node reads an inode.
func treeAbove(dir rfs.InodeID, node func(rfs.InodeID) *Inode, held func(tree rfs.InodeID) bool) (tree rfs.InodeID) {
	for range attr.TreeDepth {
		d := node(dir)
		if d == nil || !d.IsDir() || dir == rfs.RootInode {
			break
		}
		if held(attr.TreeOf(dir)) {
			tree = attr.TreeOf(dir)
		}
		dir = d.Parent
	}
	return tree
}

// treeInTheWay returns a tree over a directory that a session other than id has, or 0.
func (g *grants) treeInTheWay(t *Tx, id rfs.SessionID, dir rfs.InodeID) rfs.InodeID {
	if g.trees == 0 {
		return 0
	}
	return treeAbove(dir, t.readNode, func(tree rfs.InodeID) bool { return g.conflicts(id, tree, grant.Write) })
}

// inTheWay returns the object that must be recalled from sessions other than id before a directory or link group can
// change. That is dir itself, a tree that contains dir, or 0 if there is no conflict.
func (g *grants) inTheWay(t *Tx, id rfs.SessionID, dir rfs.InodeID) rfs.InodeID {
	if g.conflicts(id, dir, grant.Write) {
		return dir
	}
	return g.treeInTheWay(t, id, dir)
}

// cover answers a Getattr with the cover flag. Its steps need not be atomic: while the session holds a tree, no
// directory enters or leaves the tree, and none is newly delegated to another session for changes. The session checks
// that it has held the tree since the index in the answer.
func (s *Machine) cover(id rfs.SessionID, q *metapb.Query) (*metapb.Response, error) {
	dir, index := rfs.InodeID(q.GetGetattr().GetInode()), s.Summary().Index
	var failed error
	tree := treeAbove(dir, func(ino rfs.InodeID) (n *Inode) {
		if n, failed = s.node(ino); n != nil && n.isStub() { // a tree ends at a border
			return nil
		}
		return n
	}, func(tree rfs.InodeID) bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		o := s.grants.opens[tree][id]
		return o != nil && o.grant <= index
	})
	s.mu.RLock()
	joint, taken := s.grants.isJoint(dir), s.grants.conflicts(id, dir, grant.Read)
	s.mu.RUnlock()
	switch {
	case tree == 0 || joint:
		return &metapb.Response{}, failed
	case taken:
		return &metapb.Response{Delegated: uint64(dir)}, nil
	}
	rep, err := s.read(id, q)
	if err == nil && rep.GetAttr() != nil {
		rep.Tree, rep.Open = uint64(tree), &metapb.OpenResult{Grant: index}
	}
	return rep, err
}

// maxTreeDirs and maxTreeBytes bound the work of one ListTree.
const (
	maxTreeDirs  = 128
	maxTreeBytes = 256 << 10
)

// listTree answers a ListTree. Each listing follows its cover, so it is valid for as long as the cover is.
func (s *Machine) listTree(id rfs.SessionID, op *metapb.ListTree) (*metapb.Response, error) {
	rep, left := &metapb.Response{}, int(min(op.GetBytes(), maxTreeBytes))
	get, list := &metapb.Getattr{}, &metapb.Readdir{Plus: true, Xattrs: true}
	getQuery := &metapb.Query{Op: &metapb.Query_Getattr{Getattr: get}}
	listQuery := &metapb.Query{Op: &metapb.Query_Readdir{Readdir: list}}
	for _, dir := range op.GetDirs()[:min(len(op.GetDirs()), maxTreeDirs)] {
		get.Inode = dir
		one, err := s.cover(id, getQuery)
		if err != nil {
			return nil, err
		}
		if rep.Batch = append(rep.Batch, one); one.GetTree() == 0 || left <= 0 {
			continue
		}
		list.Inode, list.Bytes = dir, uint32(left)
		page, err := s.read(id, listQuery)
		if err != nil {
			return nil, err
		}
		if left -= proto.Size(page); page.GetEof() {
			one.Entries, one.Eof = page.GetEntries(), true
		}
	}
	return rep, nil
}
