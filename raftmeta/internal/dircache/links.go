package dircache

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
func (c *Cache) sawLinked(ctx context.Context, a *attr.Attr) {
	if !a.IsLinked() || a.Writers {
		return
	}
	c.lookedUp(ctx, a.CoveredBy())
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.dirs[a.CoveredBy()]
	if d == nil {
		return
	}
	name := attr.NameInGroup(a.Inode)
	if _, there := d.names[name]; !there { // it has got its second name after the group was listed
		c.put(d, name, &localFile{dir: d, name: name, attr: attr.Attr{Inode: a.Inode}})
	}
}

// prepareLinked is prepareHere for the link group of an inode, if the session knows that it is in one.
func (c *Cache) prepareLinked(ctx context.Context, ino rfs.InodeID) bool {
	c.mu.Lock()
	f := c.files[ino]
	if f == nil || !f.dir.isGroup() {
		c.mu.Unlock()
		return false
	}
	group, shared, known := f.dir.attr.Inode, f.dir.shared, f.known
	c.mu.Unlock()
	if shared && !c.wantChanges(ctx, group, 1) {
		return false
	}
	if !known {
		_, _ = c.Getattr(ctx, ino, false)
	}
	return shared || !known
}

// linkHere carries out a Link into a delegated directory, of a file of the same account whose directory or link group is delegated, too.
func (c *Cache) linkHere(cmd *metapb.Command) (a attr.Attr, ok bool) {
	op := cmd.GetLink()
	ino, name := rfs.InodeID(op.GetInode()), string(op.GetName())
	c.mu.Lock()
	defer c.mu.Unlock()
	d, old, vacant := c.find(rfs.InodeID(op.GetParent()), name)
	at, from := c.attr(ino)
	f := c.files[ino]
	if !c.mayWorkAlone() || !c.isVersion2() || !vacant || old != nil || !c.isCurrent(d) || attr.CheckName(op.GetName()) != wire.StatusOK ||
		at == nil || f == nil || from.shared || at.Account != d.attr.Account || at.Nlink >= attr.MaxLinks {
		return a, false
	}
	c.tellOpens(func(open, _ rfs.InodeID) bool { return open == ino })
	c.postpone(cmd, from, d, ino)
	at.Nlink, at.Parent, at.Ctime = at.Nlink+1, 0, cmd.Time
	d.attr.Touch(1, cmd.Time)
	c.put(d, name, &localFile{dir: d, name: name, attr: *at, changed: true})
	if !from.isGroup() {
		c.moveToGroup(f)
	}
	c.shrink()
	return *at, true
}

// moveToGroup moves the attributes of a file that has just got its second name to its link group, or forgets them if the session does not have that
// for changes. mu is held.
func (c *Cache) moveToGroup(f *localFile) {
	c.put(f.dir, f.name, &localFile{dir: f.dir, name: f.name, attr: f.attr, changed: true})
	if g := c.dirs[f.attr.CoveredBy()]; g != nil && !g.shared {
		f.dir, f.name, f.private = g, attr.NameInGroup(f.attr.Inode), false
		c.put(g, f.name, f)
	}
}

// isGroup reports whether d is a link group.
func (d *localDir) isGroup() bool { return attr.IsGroup(d.attr.Inode) }

// inodeOf returns the inode that has a name, if the session knows it.
func (c *Cache) inodeOf(dir rfs.InodeID, name string) rfs.InodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, f, _ := c.find(dir, name); f != nil {
		return f.attr.Inode
	}
	return 0
}
