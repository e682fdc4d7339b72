package state

import (
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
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
func (s *Machine) grantNames(t *Tx, id rfs.SessionID, dir rfs.InodeID, shared bool) {
	o := &open{writers: 1, cache: attr.CacheNames, grant: t.index}
	if shared {
		o.readers, o.writers = 1, 0
	}
	s.addOpen(dir, id, o)
	t.set(openKey(t.half, dir, id), o.encode())
}

// revokeNames ends the delegation of a directory that is being removed.
func (s *Machine) revokeNames(t *Tx, dir rfs.InodeID) {
	for id, o := range s.opens[dir] { // one at most
		o.readers, o.writers = 0, 0
		s.closed(t, id, dir, o)
	}
}

// holder returns a session other than id to which a directory is delegated, or nil.
func (s *Machine) holder(id rfs.SessionID, dir rfs.InodeID) (rfs.SessionID, *open) {
	for other, o := range s.opens[dir] {
		if other != id && o.cache == attr.CacheNames {
			return other, o
		}
	}
	return 0, nil
}

// isHidden reports whether only another session than id knows the names of a directory.
func (s *Machine) isHidden(id rfs.SessionID, dir rfs.InodeID) bool {
	_, o := s.holder(id, dir)
	return o != nil && o.writers > 0
}

// reads reports whether an open leaves all attributes as they are. A session that had a file open for writing and gave it up writes
// again after any open.
func (s *Machine) reads(id rfs.SessionID, op *metapb.Open) bool {
	o := s.opens[rfs.InodeID(op.GetInode())][id]
	return attr.OpenMode(op.GetMode())&attr.OpenWrite == 0 && (o == nil || o.writers == 0)
}

// delegatedCommand returns a directory that is delegated to another session, or a file for whose locks it answers. The
// session must give it back before cmd. 0: there is none.
func (s *Machine) delegatedCommand(t *Tx, cmd *metapb.Command) rfs.InodeID {
	id := rfs.SessionID(cmd.GetSession())
	moved := false
	held := func(dir rfs.InodeID) bool { _, o := s.holder(id, dir); return o != nil }
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_CreateJob, *metapb.Command_EndJob, *metapb.Command_RemoveFiles:
		return s.delegatedJob(t, cmd)
	case *metapb.Command_Batch:
		for _, c := range op.Batch.GetCommands() {
			c.Session = cmd.GetSession()
			if dir := s.delegatedCommand(t, c); dir != 0 {
				return dir
			}
		}
		return 0
	case *metapb.Command_Repack:
		for _, f := range op.Repack.GetFiles() {
			if n := t.readNode(rfs.InodeID(f.GetInode())); op.Repack.GetNext() != 0 && n != nil && held(n.CoveredBy()) {
				return n.CoveredBy()
			}
		}
		return 0
	case *metapb.Command_Commit, *metapb.Command_ReserveAppend, *metapb.Command_TrimDone:
		return 0 // nobody caches the attributes of a file that others have open for writing
	case *metapb.Command_Delegate:
		if dir := rfs.InodeID(op.Delegate.GetInode()); op.Delegate.GetShared() && s.isHidden(id, dir) {
			return dir
		}
		return 0
	case *metapb.Command_Lock:
		if home, _ := s.lockHome(id, rfs.InodeID(op.Lock.GetInode())); home != 0 {
			return rfs.InodeID(op.Lock.GetInode())
		}
		return 0
	case *metapb.Command_Open:
		if s.reads(id, op.Open) {
			held = func(dir rfs.InodeID) bool { return s.isHidden(id, dir) }
		}
	case *metapb.Command_Unlink:
		moved = op.Unlink.GetDir()
	case *metapb.Command_Rename:
		moved = true
	}
	for _, n := range attr.Subjects(cmd) {
		dir := rfs.InodeID(n.Inode)
		if n.Inode != 0 && len(n.Name) == 0 {
			if x := t.readNode(dir); x != nil && !x.IsDir() {
				dir = x.CoveredBy()
			}
		}
		if held(dir) {
			return dir
		}
		if moved { // the name may stand for a directory that is delegated, too
			if dir = t.findEntry(dir, n.Name).ent.inode; held(dir) {
				return dir
			}
		}
	}
	return 0
}

// delegatedQuery is delegatedCommand for queries that directory entries answer.
func (s *Machine) delegatedQuery(id rfs.SessionID, q *metapb.Query) rfs.InodeID {
	var dir rfs.InodeID
	switch op := q.GetOp().(type) {
	case *metapb.Query_Lookup:
		dir = rfs.InodeID(op.Lookup.GetParent())
	case *metapb.Query_Readdir:
		dir = rfs.InodeID(op.Readdir.GetInode())
	}
	if s.isHidden(id, dir) {
		return dir
	}
	return 0
}

func (s *Machine) delegate(t *Tx, id rfs.SessionID, op *metapb.Delegate) *metapb.Response {
	l, rep := s.sessions[id], &metapb.Response{}
	if l == nil || op.GetNumbers() > attr.MaxNumbers {
		return metapb.Refused(wire.StatusInvalid)
	}
	if op.GetInode() != 0 {
		d, st := t.readDir(rfs.InodeID(op.GetInode()))
		if group := rfs.InodeID(op.GetInode()); attr.IsGroup(group) && s.cmap.Has(placement.Version2) {
			d, st = groupNode(group), wire.StatusOK
		}
		if st != wire.StatusOK {
			return metapb.Refused(st)
		}
		if _, o := s.holder(id, d.Inode); o != nil && (o.writers > 0 || !op.GetShared()) {
			return metapb.Refused(wire.StatusWouldBlock)
		}
		s.grantNames(t, id, d.Inode, op.GetShared())
		rep.Attr, rep.Open = attr.ToPB(&d.Attr), &metapb.OpenResult{Cache: uint32(attr.CacheNames), Grant: t.index}
		rep.Attr.Plain = d.plain && s.cmap.Has(placement.Version2)
	}
	if n := uint64(op.GetNumbers()); n > 0 {
		rep.Offset = int64(s.counters.NextInode)
		x := attr.InodeRange{Next: s.counters.NextInode, End: s.counters.NextInode + n}
		s.counters.NextInode = x.End
		l.numbers = append(l.numbers, x)
		t.putReserved(id, x)
	}
	return rep
}

func (t *Tx) putReserved(id rfs.SessionID, x attr.InodeRange) {
	t.set(keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End), binary.BigEndian.AppendUint64(nil, x.Next))
}

// useNumber notes that the session made an inode under a reserved number, and reports whether it may: it uses the
// numbers in their order, each once.
func (s *Machine) useNumber(t *Tx, id rfs.SessionID, made *metapb.Made) bool {
	if made == nil {
		return true
	}
	l, ino := s.sessions[id], made.GetInode()
	if l == nil {
		return false
	}
	i := slices.IndexFunc(l.numbers, func(x attr.InodeRange) bool { return x.Next <= ino && ino < x.End })
	if i < 0 {
		return false
	}
	for _, x := range l.numbers[:i] {
		t.del(keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End))
	}
	l.numbers = l.numbers[i:]
	l.numbers[0].Next = ino + 1
	t.putReserved(id, l.numbers[0])
	return true
}

// lastNumber returns the reserved number that the session used last, or ^0.
func (s *Machine) lastNumber(id rfs.SessionID) uint64 {
	if l := s.sessions[id]; l != nil && len(l.numbers) > 0 {
		return l.numbers[0].Next - 1
	}
	return ^uint64(0)
}

// dropNumbers drops the reserved numbers of a session that ends. If the session died, it may have written files under
// them that it never reported.
func (s *Machine) dropNumbers(t *Tx, id rfs.SessionID, l *session, died bool) {
	for _, x := range l.numbers {
		t.del(keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End))
		if died && x.Next < x.End {
			s.purgeUnknown(t, x)
		}
	}
}

// purgeUnknown queues inode numbers whose files the service never heard of, and the packs that end with them. The cleaner deletes their bytes.
func (s *Machine) purgeUnknown(t *Tx, x attr.InodeRange) {
	all := []attr.InodeRange{x}
	last := attr.PackOf(rfs.InodeID(x.End - 1)) // other files may be in it if the service refused its last one
	if s.cmap.Has(placement.Version2) && t.read(keyOf(t.half, kPack).ino(last)) == nil {
		all = append(all, attr.PacksOf(x))
	}
	for i := range s.cmap.Pools {
		for _, x := range all {
			s.addPurge(t, &Purge{Inode: rfs.InodeID(x.Next), Layout: rfs.Layout{Pool: s.cmap.Pools[i].ID, Unit: uint32(x.End - x.Next)}})
		}
	}
}

func (s *Machine) loadNumbers(k, v []byte) error {
	l := s.sessions[rfs.SessionID(binary.BigEndian.Uint32(k))]
	if l == nil || len(v) != 8 {
		return codec.ErrValue
	}
	l.numbers = append(l.numbers, attr.InodeRange{Next: binary.BigEndian.Uint64(v), End: binary.BigEndian.Uint64(k[4:])})
	return nil
}

// batch applies the changes that a session has already made by itself.
func (s *Machine) batch(t *Tx, id rfs.SessionID, op *metapb.Batch) *metapb.Response {
	rep := &metapb.Response{Batch: make([]*metapb.Response, len(op.GetCommands()))}
	t.told = true
	defer func() { t.told = false }()
	for i, cmd := range op.GetCommands() {
		r := metapb.Refused(wire.StatusBadRequest)
		switch cmd.GetOp().(type) {
		case *metapb.Command_Create, *metapb.Command_Mknod, *metapb.Command_Unlink, *metapb.Command_Rename,
			*metapb.Command_Setattr, *metapb.Command_Open, *metapb.Command_Close, *metapb.Command_RecallDone:
			t.now = cmd.GetTime()
			r = s.step(t, cmd)
		case *metapb.Command_Setxattr, *metapb.Command_Link:
			if s.cmap.Has(placement.Version2) {
				t.now = cmd.GetTime()
				r = s.step(t, cmd)
			}
		}
		if r.GetStatus() == 0 { // the rest is known
			r = &metapb.Response{Committed: r.GetCommitted(), Batch: r.GetBatch()}
		} else if ino := cmd.GetCreate().GetMade().GetInode(); s.lastNumber(id) == ino && t.readNode(rfs.InodeID(ino)) == nil {
			s.purgeUnknown(t, attr.InodeRange{Next: ino, End: ino + 1})
		}
		rep.Batch[i] = r
	}
	return rep
}
