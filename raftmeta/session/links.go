package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/attr"
)

// A file that has had a second name is an entry of its link group (attr.GroupSize), which has its attributes. Directories only know its inode number.

// sawLinked notes that the service had to answer for a file of a link group, and asks for the group if that is worth it. It reports whether the
// session has the group.
func (c *Client) sawLinked(ctx context.Context, a *attr.Attr) bool {
	if !a.IsLinked() || a.Writers {
		return false
	}
	c.lookedUp(ctx, a.CoveredBy())
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	d := n.dirs[a.CoveredBy()]
	if f := n.files[a.Inode]; d != nil && (f == nil || f.dir != d) { // it may have got its second name after the group was listed
		name := attr.NameInGroup(a.Inode)
		n.put(d, name, &localFile{dir: d, name: name, attr: attr.Attr{Inode: a.Inode}})
	}
	return d != nil
}

// isGroup reports whether d is a link group.
func (d *localDir) isGroup() bool { return attr.IsGroup(d.attr.Inode) }

// changeable is attr for an inode that the session is to remove or move by itself. That of a link group is left to the service. mu is held.
func (n *localNames) changeable(ino rfs.InodeID) *attr.Attr {
	if a, d := n.attr(ino); a != nil && !d.isGroup() {
		return a
	}
	return nil
}
