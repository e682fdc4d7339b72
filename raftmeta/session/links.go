package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A file that has had a second name is an entry of its link group (attr.GroupSize), which has its attributes. Directories only know its inode number.

// anyGroup stands for all link groups in the backlog. Any name may be that of a linked file, so that questions about names wait for the changes of all.
const anyGroup = ^rfs.InodeID(0)

// sawLinked notes that the service had to answer for a file of a link group, and asks for the group if that is worth it.
func (c *Client) sawLinked(ctx context.Context, a *attr.Attr) {
	if !a.IsLinked() || a.Writers {
		return
	}
	c.lookedUp(ctx, a.CoveredBy())
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	d := n.dirs[a.CoveredBy()]
	if d == nil {
		return
	}
	name := attr.NameInGroup(a.Inode)
	if _, there := d.names[name]; !there { // it has got its second name after the group was listed
		n.put(d, name, &localFile{dir: d, name: name, attr: attr.Attr{Inode: a.Inode}})
	}
}

// prepareLinked is prepareHere for the link group of an inode, if the session knows that it is in one.
func (c *Client) prepareLinked(ctx context.Context, ino rfs.InodeID) bool {
	n := &c.names
	n.mu.Lock()
	f := n.files[ino]
	if f == nil || !f.dir.isGroup() {
		n.mu.Unlock()
		return false
	}
	group, shared, known := f.dir.attr.Inode, f.dir.shared, f.known
	n.mu.Unlock()
	if shared && !c.wantChanges(ctx, group) {
		return false
	}
	if !known {
		_, _ = c.GetattrLazy(ctx, ino)
	}
	return shared || !known
}

// linkHere carries out a Link into a delegated directory, of a file of the same account whose directory or link group is delegated, too.
func (c *Client) linkHere(cmd *metapb.Command) (a attr.Attr, ok bool) {
	op := cmd.GetLink()
	ino, name := rfs.InodeID(op.GetInode()), string(op.GetName())
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	d, old, vacant := n.find(rfs.InodeID(op.GetParent()), name)
	at, from := n.attr(ino)
	f := n.files[ino]
	if !c.mayWorkAlone() || !c.lends() || !vacant || old != nil || !n.isCurrent(d) || attr.CheckName(op.GetName()) != wire.StatusOK ||
		at == nil || f == nil || from.shared || at.Account != d.attr.Account || at.Nlink >= attr.MaxLinks {
		return a, false
	}
	c.tellOpens(func(open, _ rfs.InodeID) bool { return open == ino })
	c.postpone(cmd, from, d, ino)
	at.Nlink, at.Parent, at.Ctime = at.Nlink+1, 0, cmd.Time
	d.attr.Touch(1, cmd.Time)
	n.put(d, name, &localFile{dir: d, name: name, attr: *at, changed: true})
	if !from.isGroup() {
		n.moveToGroup(f)
	}
	c.shrink()
	return *at, true
}

// moveToGroup moves the attributes of a file that has just got its second name to its link group, or forgets them if the session does not have that
// for changes. mu is held.
func (n *localNames) moveToGroup(f *localFile) {
	n.put(f.dir, f.name, &localFile{dir: f.dir, name: f.name, attr: f.attr, changed: true})
	if g := n.dirs[f.attr.CoveredBy()]; g != nil && !g.shared {
		f.dir, f.name, f.private = g, attr.NameInGroup(f.attr.Inode), false
		n.put(g, f.name, f)
	}
}

// isGroup reports whether d is a link group.
func (d *localDir) isGroup() bool { return attr.IsGroup(d.attr.Inode) }

// inodeOf returns the inode that has a name, if the session knows it.
func (n *localNames) inodeOf(dir rfs.InodeID, name string) rfs.InodeID {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, f, _ := n.find(dir, name); f != nil {
		return f.attr.Inode
	}
	return 0
}
