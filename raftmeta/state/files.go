package state

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Commands that open and close files.

func (ns *names) open(t *Tx, id rfs.SessionID, op *metapb.Open) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	mode := attr.OpenMode(op.GetMode())
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case n.IsDir():
		return metapb.Refused(wire.StatusIsDir)
	case !n.IsRegular() || mode == 0 || mode&^(attr.OpenRead|attr.OpenWrite) != 0 || id == 0:
		return metapb.Refused(wire.StatusInvalid)
	}
	ns.accounts.countAgain(t, n)
	if !ns.grants.reads(id, op) {
		t.voidHash(n.Inode)
		t.voidAbove(n)
		if ns.extents.thaw(t, n) {
			t.putNode(n)
		}
	}
	rep := &metapb.Response{Open: &metapb.OpenResult{}}
	ns.grants.addOpener(t, id, n.Inode, mode, rep.Open)
	if rep.Attr = attr.ToPB(&n.Attr); ns.cluster.has(placement.Version7) {
		rep.Attr.Content = n.ext.content
	}
	return rep
}

func (ns *names) close(t *Tx, id rfs.SessionID, op *metapb.Close) *metapb.Response {
	rep, budget := &metapb.Response{}, ReleaseStep
	for _, f := range op.GetFiles() {
		ino, mode := rfs.InodeID(f.GetInode()), attr.OpenMode(f.GetMode())
		if id == 0 {
			budget = ns.releaseFile(t, ino, budget)
		}
		if f.GetCommit() != nil {
			a := ns.commitSize(t, f.GetCommit()).GetAttr()
			brief := &metapb.Attr{Size: a.GetSize(), Change: a.GetChange(), Holes: a.GetHoles(), Account: a.GetAccount()}
			if ns.cluster.has(placement.Version7) { // the session may go on writing
				brief.Filled, brief.Shared, brief.Place = a.GetFilled(), a.GetShared(), a.GetPlace()
			}
			rep.Committed = append(rep.Committed, brief)
		}
		if mode&attr.Kept != 0 && ns.cluster.has(placement.Version7) {
			ns.streams.noteClose(t, ino)
		}
		if mode&attr.Accessed != 0 && ns.cluster.has(placement.Version2) {
			t.accessed(ino)
		}
		o := ns.grants.opens[ino][id]
		if o == nil {
			continue // closed already: the session's record was dropped with the file
		}
		if mode == 0 && o.isJoint() && ns.cluster.has(placement.Version7) {
			// The session asks what others have changed.
			if d := t.readNode(ino); d != nil {
				rep.Committed = append(rep.Committed, attr.ToPB(&d.Attr))
			}
			continue
		}
		n := max(f.GetCount(), 1)
		if mode&attr.OpenRead != 0 {
			o.readers -= min(n, o.readers)
			o.heir = o.heir && mode&attr.Passed == 0
		}
		if mode&attr.OpenWrite != 0 {
			o.writers -= min(n, o.writers)
			if mode&attr.Unwritten == 0 {
				t.markWritten(ino, false)
			}
			if mode&attr.Passed == 0 || !ns.cluster.has(placement.Version9) {
				ns.streams.noteClose(t, ino)
			}
		}
		if mode&attr.Idle != 0 && ns.cluster.has(placement.Version2) {
			o.idle, o.cache = true, attr.CacheNone
		}
		ns.closed(t, id, ino, o)
	}
	return rep
}

// closed stores the remaining open counts. The last close of a file without a name deletes the file.
func (ns *names) closed(t *Tx, id rfs.SessionID, ino rfs.InodeID, o *open) {
	if !ns.grants.closed(t, id, ino, o) {
		return
	}
	if n := t.readNode(ino); n != nil && n.Nlink == 0 && !n.IsDir() { // RemoveFiles deletes directories
		ns.dropNode(t, n)
	}
}

// accessed notes that a file was read. A report may be late: times that were set after the read stay.
func (t *Tx) accessed(ino rfs.InodeID) {
	n := t.readNode(ino)
	if n == nil {
		return
	}
	newer := n.Atime < t.now && n.Ctime <= t.now
	if newer {
		n.Atime = t.now
	}
	if t.noteUse(n) || newer {
		t.putQuietly(n)
	}
}

// markWritten notes that any target may have shards of a file. That is so when a writer closes it without ever having
// sent a Commit, and when a writer's session has ended, since it may have written more than it reported.
func (t *Tx) markWritten(ino rfs.InodeID, ended bool) {
	if n := t.readNode(ino); n != nil && n.IsRegular() && (!n.written || ended && n.reach > 0) {
		n.written, n.reach = true, 0
		t.putQuietly(n)
	}
}

// recovered stores the size that the targets found for a file whose writer died.
func (ns *names) recovered(t *Tx, op *metapb.Recovered) *metapb.Response {
	n := t.readAnyNode(rfs.InodeID(op.GetInode()))
	x, waits := ns.grants.recover[rfs.InodeID(op.GetInode())]
	if waits {
		ns.noteDeadClose(t, rfs.InodeID(op.GetInode()))
	}
	ns.grants.dropRecover(t, rfs.InodeID(op.GetInode()))
	ns.cluster.seeClock(op.GetClock())
	if n == nil || op.GetSize() <= n.Size && !ns.cluster.has(placement.Version3) {
		return &metapb.Response{}
	}
	if ns.cluster.has(placement.Version3) {
		size := op.GetSize()
		if x.isCut {
			size = 0
		}
		// addRecover has doubted the dead writer's unsure bytes. Any others are a living writer's, and must not be cut off.
		if _, writers := ns.grants.users(n.Inode); writers && !n.Filled.Doubt && n.Place.Pack == 0 && ns.cluster.has(placement.Version9) {
			n.Filled.DropUnsure()
		}
		n.Recover(size, t.now)
		t.noteContent(n)
		ns.unsynced.noteChange(n, 0)
		ns.fallbacks.noteRecovery(t, n)
	} else {
		n.Size = op.GetSize()
	}
	t.putNode(n)
	return &metapb.Response{}
}
