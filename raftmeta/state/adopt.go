package state

import (
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// adopt lets the successor of a killed mount keep a file and its locks, before it ends the dead session. That session
// answers no recall, so the open is idle, and needs none.
func (ns *names) adopt(t *Tx, id rfs.SessionID, op *metapb.Adopt) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case !n.IsRegular() || id == 0:
		return metapb.Refused(wire.StatusInvalid)
	}
	o, rep := ns.grants.opens[n.Inode][id], &metapb.Response{}
	if o == nil {
		o = &open{readers: 1, idle: true}
		o.heir = op.GetWrites() && slices.ContainsFunc(op.GetDead(), func(dead uint32) bool {
			old := ns.grants.opens[n.Inode][rfs.SessionID(dead)]
			return old != nil && (old.writers > 0 || old.heir)
		})
		ns.grants.addOpen(n.Inode, id, o)
		ns.grants.put(t, id, n.Inode, o)
	}
	if o.heir {
		rep.Open = &metapb.OpenResult{}
	}
	if len(op.GetLocks()) == 0 || ns.fileLocks.adopt(t, id, n.Inode, op) {
		rep.Untouched = uint32(attr.AllUses)
	}
	return rep
}

// noteDeadClose tells watches that a dead writer has closed a file, unless a successor goes on writing it.
func (ns *names) noteDeadClose(t *Tx, ino rfs.InodeID) {
	if len(ns.streams.byAccount) == 0 {
		return
	}
	for _, o := range ns.grants.opens[ino] {
		if o.heir {
			return
		}
	}
	ns.streams.noteClose(t, ino)
}

// adopt grants all locks of op or none. A dead session must still have locks of the file, or manage them: otherwise others
// may have held them meanwhile.
func (fl *fileLocks) adopt(t *Tx, id rfs.SessionID, ino rfs.InodeID, op *metapb.Adopt) bool {
	isDead := func(s rfs.SessionID) bool {
		return slices.Contains(op.GetDead(), uint32(s)) && fl.sessions.live[s] != nil
	}
	fl.unlockLeftovers(t, ino)
	lt := fl.tables[ino]
	if lt == nil || !slices.ContainsFunc(lt.sessions(), isDead) {
		return false
	}
	var all []locks.Lock
	for _, p := range op.GetLocks() {
		l, ok := locks.FromPB(id, p)
		if !ok || !lt.isFreeBeside(&l, isDead) {
			return false
		}
		all = append(all, l)
	}
	for _, l := range all {
		lt.put(l, nil)
	}
	fl.fromHome(t, lt.home, ino, nil)
	fl.note(t, id, ino, lt)
	fl.put(t, ino, lt)
	return true
}

// inherit grants a lock beside those of a living predecessor. Both sessions hold it until one ends, so no waiter comes
// between.
func (fl *fileLocks) inherit(lt *lockTable, l locks.Lock, from rfs.SessionID) *metapb.Response {
	if fl.sessions.live[from] == nil || !lt.isFreeBeside(&l, func(s rfs.SessionID) bool { return s == from }) {
		return metapb.Refused(wire.StatusWouldBlock)
	}
	lt.put(l, nil)
	return &metapb.Response{}
}

// isFreeBeside reports whether only the locks of predecessors are in the way of l.
func (lt *lockTable) isFreeBeside(l *locks.Lock, isPredecessor func(rfs.SessionID) bool) bool {
	free := true
	lt.blockers(l, func(b *locks.Lock) bool {
		free = isPredecessor(b.Who.Session)
		return free
	})
	return free
}
