package state

import (
	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Delegations. A session that works in a directory may hold its names until another session looks there. It then answers
// from memory (session.localNames), and reports its changes afterwards in a Batch.
//
// In the state, a delegated directory is open for writing, with CacheNames, by that session. A request of another
// session that concerns the directory is not carried out: its answer is Response.Delegated. The leader then recalls the
// delegation, waits until the session has reported all changes and closed the directory, and tries again.
//
// A directory can also be delegated for reading, to many sessions at once. They have it open for reading, with CacheNames, and
// answer look-ups, listings and opens for reading from memory. Only changes of others recall these delegations. An open for writing is one, because
// attributes follow from it. The delegations are a part of the state, like all that sessions have open: a new leader knows them, and a change
// never waits for a lease whose holder is not known. That costs one command for each directory and session.
//
// When a session dies, its unreported changes are lost. Nobody else can have seen those names and inodes. The targets
// may already have bytes of such files, under inode numbers that were reserved for the session: the cleaner deletes
// them.

// grantNames delegates a directory to a session.
func (g *grants) grantNames(t *Tx, id rfs.SessionID, dir rfs.InodeID, shared bool) {
	o := &open{writers: 1, cache: attr.CacheNames, grant: t.index}
	if shared {
		o.readers, o.writers = 1, 0
	}
	g.addOpen(dir, id, o)
	t.set(openKey(t.half, dir, id), o.encode())
}

// revokeNames ends the delegation of a directory that is being removed.
func (g *grants) revokeNames(t *Tx, dir rfs.InodeID) {
	for id, o := range g.opens[dir] { // one at most
		o.readers, o.writers = 0, 0
		g.closed(t, id, dir, o)
	}
}

// conflicts reports whether a session other than id has a delegation of a directory or link group that a use of it conflicts with.
func (g *grants) conflicts(id rfs.SessionID, dir rfs.InodeID, use grant.Mode) bool {
	if g.tallies[dir].caches[attr.CacheNames] == 0 { // it may be a file with thousands of openers
		return false
	}
	for other, o := range g.opens[dir] {
		if other != id && o.cache == attr.CacheNames { // all holders have the same mode, and they may be thousands
			return grant.Names.Conflicts(modeOf(o.writers > 0), use)
		}
	}
	return false
}

// heldGroup returns the link group of an inode if a session other than id has it, or 0.
func (g *grants) heldGroup(t *Tx, id rfs.SessionID, ino rfs.InodeID) rfs.InodeID {
	group := attr.GroupOf(ino)
	if g.conflicts(id, group, grant.Write) {
		if n := t.readNode(ino); n != nil && n.IsLinked() {
			return group
		}
	}
	return 0
}

// hiddenIn returns the directory or link group of a file in an answer whose attributes only another session than id knows, or 0. mu is held.
func (g *grants) hiddenIn(id rfs.SessionID, rep *metapb.Response) rfs.InodeID {
	hidden := func(p *metapb.Attr) rfs.InodeID {
		a := attr.Attr{Inode: rfs.InodeID(p.GetInode()), Mode: p.GetMode(), Nlink: p.GetNlink(), Parent: rfs.InodeID(p.GetParent())}
		if !a.IsDir() && g.conflicts(id, a.CoveredBy(), grant.Read) {
			return a.CoveredBy()
		}
		return 0
	}
	dir := hidden(rep.GetAttr())
	for _, e := range rep.GetEntries() {
		if dir == 0 && e.GetAttr().GetParent() == 0 { // the listed directory covers the others
			dir = hidden(e.GetAttr())
		}
	}
	return dir
}

// reads reports whether an open leaves all attributes as they are. A session that had a file open for writing and gave it up writes
// again after any open.
func (g *grants) reads(id rfs.SessionID, op *metapb.Open) bool {
	o := g.opens[rfs.InodeID(op.GetInode())][id]
	return attr.OpenMode(op.GetMode())&attr.OpenWrite == 0 && (o == nil || o.writers == 0)
}

// delegatedQuery is delegatedCommand for queries that directory entries answer.
func (g *grants) delegatedQuery(id rfs.SessionID, q *metapb.Query) rfs.InodeID {
	var dir rfs.InodeID
	switch op := q.GetOp().(type) {
	case *metapb.Query_Lookup:
		dir = rfs.InodeID(op.Lookup.GetParent())
	case *metapb.Query_Readdir:
		dir = rfs.InodeID(op.Readdir.GetInode())
	}
	if g.conflicts(id, dir, grant.Read) {
		return dir
	}
	return 0
}

func (g *grants) delegate(t *Tx, id rfs.SessionID, op *metapb.Delegate) *metapb.Response {
	rep := &metapb.Response{}
	if g.sessions.live[id] == nil || op.GetNumbers() > attr.MaxNumbers {
		return metapb.Refused(wire.StatusInvalid)
	}
	if op.GetInode() != 0 {
		d, st := t.readDir(rfs.InodeID(op.GetInode()))
		if group := rfs.InodeID(op.GetInode()); attr.IsGroup(group) && g.cluster.has(placement.Version2) {
			d, st = groupNode(group), wire.StatusOK
		}
		if st != wire.StatusOK {
			return metapb.Refused(st)
		}
		if g.conflicts(id, d.Inode, modeOf(!op.GetShared())) {
			return metapb.Refused(wire.StatusWouldBlock)
		}
		g.grantNames(t, id, d.Inode, op.GetShared())
		rep.Attr, rep.Open = attr.ToPB(&d.Attr), &metapb.OpenResult{Cache: uint32(attr.CacheNames), Grant: t.index}
		rep.Attr.Plain = d.plain && g.cluster.has(placement.Version2)
	}
	if n := uint64(op.GetNumbers()); n > 0 {
		rep.Offset = int64(g.sessions.reserveNumbers(t, id, n))
	}
	return rep
}

// groupNode returns a link group as the directory that sessions take it for.
func groupNode(group rfs.InodeID) *Inode {
	return &Inode{Attr: attr.Attr{Inode: group, Mode: attr.TypeDir, Size: attr.GroupSize}}
}
