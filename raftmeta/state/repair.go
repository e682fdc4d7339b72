package state

import (
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// repair corrects a problem found by a check of the whole state. The command carries the correct counts, because
// computing them requires reading all entries, which is too much for a command. The counts are valid if the inode is
// unchanged since the check, because every change to its names also changes the inode.
func (ns *names) repair(t *Tx, op *metapb.Repair) *metapb.Response {
	ns.cluster.counters.Inodes += uint64(op.GetInodes()) // may be negative
	if id := op.GetOrphan(); id != 0 {
		ns.queue.addRanges(t, attr.InodeRange{Next: id, End: id + 1})
	}
	if op.GetInode() == 0 {
		return &metapb.Response{}
	}
	n := t.readAnyNode(rfs.InodeID(op.GetInode()))
	switch {
	case op.GetGhosts() && (n != nil || !t.hasGhosts(rfs.InodeID(op.GetInode()))):
		return &metapb.Response{} // the ghosts have expired since the check
	case op.GetGhosts():
		return ns.adoptGhosts(t, op)
	case n == nil && op.GetDir() != 0:
		return ns.repairName(t, op)
	case n == nil || n.ext.trashed && (op.GetDir() == 0 || !ns.cluster.has(placement.Version7)):
		return metapb.Refused(wire.StatusStale)
	case n.Change != op.GetChange():
		return metapb.Refuse(wire.StatusInvalid, "it has changed since the check: check again")
	}
	if op.GetDir() != 0 {
		d, p, st := t.vacant(op.GetDir(), op.GetName())
		if st != wire.StatusOK {
			return metapb.Refused(st)
		}
		t.putEntry(d.Inode, p, op.GetName(), n)
		if n.IsDir() {
			d.Nlink++
		}
		t.touchDir(d, 1)
		if n.Parent, n.unnamed = d.Inode, false; n.ext.trashed { // the check has found no ghost of it
			n.Account, n.replaced, n.ext.trashed, n.ext.ghosts = d.Account, false, false, 0
		}
		ns.accounts.adopt(t, n, d)
		ns.streams.note(t, unix.IN_CREATE, d, op.GetName(), n)
	}
	n.Nlink = op.GetLinks()
	if n.IsDir() {
		n.Size = op.GetEntries()
	}
	n.Ctime = t.now
	t.putNode(n)
	return &metapb.Response{}
}

// adoptGhosts creates a directory that takes over the ghosts of a directory that no longer exists.
func (ns *names) adoptGhosts(t *Tx, op *metapb.Repair) *metapb.Response {
	rep := ns.mknod(t, 0, &metapb.Mknod{Parent: op.GetDir(), Name: op.GetName(), Mode: attr.TypeDir | 0o700}, 0)
	if n := t.readNode(rfs.InodeID(rep.GetAttr().GetInode())); n != nil {
		n.ext.origin = rfs.InodeID(op.GetInode())
		t.putQuietly(n)
	}
	return rep
}

// repairName repairs an entry whose inode does not exist. If the targets have data for the inode, it is recreated.
// Otherwise the entry is removed.
func (ns *names) repairName(t *Tx, op *metapb.Repair) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetDir()))
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	p := t.findEntry(d.Inode, op.GetName())
	if p.ent.typ == 0 || p.ent.inode != rfs.InodeID(op.GetInode()) {
		return metapb.Refused(wire.StatusNotFound)
	}
	if l := attr.FromPB(&metapb.Attr{Layout: op.GetLayout()}).Layout; l.K > 0 {
		if no := ns.cluster.refuseClosed(l.Pool); no != nil {
			return no
		}
		n := &Inode{written: true, plain: true, Attr: attr.New(&d.Attr, p.ent.inode, attr.TypeFile|0o600, d.UID, d.GID, t.now)}
		n.Layout, n.Size = l, op.GetSize()
		t.putEntry(d.Inode, p, op.GetName(), n)
		t.putNode(n)
		ns.cluster.counters.Inodes++
		return &metapb.Response{}
	}
	if uint32(p.ent.typ)<<12 == attr.TypeDir {
		d.Nlink--
	}
	t.delEntry(d.Inode, p)
	t.touchDir(d, -1)
	return &metapb.Response{}
}
