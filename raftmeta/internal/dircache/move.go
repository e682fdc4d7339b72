package dircache

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// moveHere carries out a Rename between delegated directories of one account. It neither moves nor replaces directories or linked files.
// The answer names a replaced file that the session now has open (attr.RenameHold), and is nil without one.
func (c *Cache) moveHere(cmd *metapb.Command) (rep *metapb.Response, ok bool) {
	op, flags := cmd.GetRename(), attr.RenameFlags(cmd.GetRename().GetFlags())
	if op.GetWhiteout() != nil { // only the service makes whiteouts
		return nil, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d, f, known := c.find(rfs.InodeID(op.GetParent()), string(op.GetName()))
	nd, old, newKnown := c.find(rfs.InodeID(op.GetNewParent()), string(op.GetNewName()))
	if !c.mayWorkAlone() || !known || !newKnown || f == nil || !c.isCurrent(d) || !c.isCurrent(nd) || d.attr.Account != nd.attr.Account ||
		attr.CheckName(op.GetNewName()) != wire.StatusOK || flags&attr.RenameExchange != 0 || !c.isPlainFile(f, op.GetInode()) {
		return nil, false
	}
	if old == nil && op.GetNewInode() != 0 || old != nil && (old == f || !c.mayReplace(old, op)) {
		return nil, false
	}
	on, added := concerns{d.attr.Inode, nd.attr.Inode, f.attr.Inode}, int64(1)
	if old != nil {
		on[3], added = old.attr.Inode, 0
	}
	c.tellOpens(func(ino, _ rfs.InodeID) bool { return ino == on[2] || ino == on[3] })
	change := deferred{cmd: cmd, on: on}
	switch {
	case old == nil || !old.attr.IsRegular() || flags&attr.RenameHold == 0:
	case c.Limited(old.attr.Accounts()) != attr.Accounts{}:
		c.closeIfHeld(&change)
	default:
		c.tellOpen(old.attr.Inode, nd.attr.Inode)
		rep = &metapb.Response{Attr: &metapb.Attr{Inode: uint64(old.attr.Inode)}, Open: &metapb.OpenResult{}}
	}
	c.postponeChange(change, d, nd)
	moved := *f
	moved.dir, moved.name, moved.attr.Parent, moved.attr.Ctime = nd, string(op.GetNewName()), nd.attr.Inode, cmd.Time
	d.attr.Touch(-1, cmd.Time)
	nd.attr.Touch(added, cmd.Time)
	c.put(d, f.name, nil)
	c.put(nd, moved.name, &moved)
	return rep, true
}

// closeIfHeld leaves it to the service to open the file that a rename replaces, because such an open does not count for
// quotas. If the answer says that it did, the session closes the file after grant.ReplacedTime. mu is held.
func (c *Cache) closeIfHeld(rename *deferred) {
	answer, session := make(chan Closed, 1), c.session
	rename.done, rename.told = answer, func() {
		held := (<-answer).Attr.Inode
		if held == 0 {
			return
		}
		time.AfterFunc(grant.ReplacedTime, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.session == session {
				f := &metapb.CloseOne{Inode: uint64(held), Mode: uint32(attr.OpenRead)}
				c.backlog.add(deferred{cmd: closeCommand(f, time.Now().UnixNano()), on: concerns{0, 0, held}})
			}
		})
	}
}

// isPlainFile reports whether f is known to be no directory, to have one name, and to be the inode that the caller expects. mu is held.
func (c *Cache) isPlainFile(f *localFile, expected uint64) bool {
	at, _ := c.attr(f.attr.Inode)
	return at != nil && !at.IsLinked() && !at.IsDir() && attr.IsExpected(at.Inode, expected)
}

// mayReplace reports whether a rename can replace old without the service. mu is held.
func (c *Cache) mayReplace(old *localFile, op *metapb.Rename) bool {
	return attr.RenameFlags(op.GetFlags())&^attr.RenameHold == 0 && c.isVersion2() && c.isPlainFile(old, op.GetNewInode()) &&
		c.mayFree(&old.attr)
}

// prepareReplace is prepareFree for the file that has a name, if the session knows it.
func (c *Cache) prepareReplace(ctx context.Context, dir rfs.InodeID, name string) bool {
	old, known := c.getattrHere(c.inodeOf(dir, name))
	return known && c.prepareFree(ctx, &old)
}
