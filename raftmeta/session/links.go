package session

import (
	"context"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A file that has had a second name is an entry of its link group (attr.GroupSize), which has its attributes. Directories only know its inode number.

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
	if f := n.files[a.Inode]; d != nil && (f == nil || f.dir != d) { // it may have got its second name after the group was listed
		name := attr.NameInGroup(a.Inode)
		n.put(d, name, &localFile{dir: d, name: name, attr: attr.Attr{Inode: a.Inode}})
	}
}

// linkHere gives a file of a delegated directory its second name, in a delegated directory of the same account. Further names are left to the service.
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
		at == nil || f == nil || from.shared || f.writers > 0 || at.Account != d.attr.Account {
		return a, false
	}
	c.tellOpens(func(open, _ rfs.InodeID) bool { return open == ino })
	cmd.Time = time.Now().UnixNano()
	c.postpone(cmd, from, d, ino)
	a = *at
	a.Nlink, a.Parent, a.Ctime = a.Nlink+1, 0, cmd.Time
	d.attr.Touch(1, cmd.Time)
	n.put(from, f.name, &localFile{dir: from, name: f.name, attr: a, changed: true})
	n.put(d, name, &localFile{dir: d, name: name, attr: a, changed: true})
	return a, true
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
