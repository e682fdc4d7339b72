package controlserver

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/raftmeta/metapb"
)

// Two answers of the metadata service contain names from above the open directory. One is the path from the top of its
// account (Way), by which a restore finds the directory in a snapshot. The other is the list of paths that a purge
// rule further up exempts. A caller gets these only if one of its mounts shows the directory at which they begin. So a
// container with a bind mount of one directory learns nothing of the others.

// hiddenName replaces each name of a hidden path. The path keeps its depth, but cannot be opened.
var hiddenName = []byte{0}

// hideAbove removes from an answer those names that the caller could not find by itself. The answer may be nil.
func (c *call) hideAbove(rep *metapb.SubtreeReply) {
	if len(rep.GetWay()) > 0 && !c.isShown(rfs.InodeID(rep.GetSnapshots().GetAccount())) {
		rep.Way = slices.Repeat([][]byte{hiddenName}, len(rep.Way))
	}
	isPath := func(pattern []byte) bool { return bytes.ContainsRune(bytes.TrimRight(pattern, "/"), '/') }
	for _, rule := range rep.GetRules() {
		if !slices.ContainsFunc(rule.GetExempt(), isPath) {
			continue
		}
		dir, err := c.meta.GetattrLazy(c.ctx, rfs.InodeID(rule.GetAccount()))
		if err != nil || c.mayList(&dir) != nil || !c.isShown(dir.Inode) {
			rule.Exempt = slices.DeleteFunc(rule.Exempt, isPath)
		}
	}
}

// isShown reports whether a directory is at or below the root of one of the caller's mounts.
func (c *call) isShown(dir rfs.InodeID) bool {
	roots := map[rfs.InodeID]bool{c.resolve("/"): c.Detached}
	for _, root := range c.roots[:min(len(c.roots), control.PageWork)] {
		roots[c.resolve(root)] = true
	}
	for range control.PageWork {
		if roots[dir] || roots[rfs.RootInode] {
			return true
		}
		a, err := c.meta.GetattrLazy(c.ctx, dir)
		if err != nil || dir == rfs.RootInode || a.Parent == 0 {
			break
		}
		dir = a.Parent
	}
	return false
}

// resolve returns the inode at the root of a mount, as mountinfo names it, or 0.
func (c *call) resolve(root string) rfs.InodeID {
	ino := cmp.Or(c.Root, rfs.RootInode)
	for name := range strings.FieldsFuncSeq(root, func(r rune) bool { return r == '/' }) {
		a, err := c.files.Lookup(c.ctx, ino, name)
		if err != nil {
			return 0
		}
		ino = a.Inode
	}
	return ino
}
