package state

import (
	"encoding/binary"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Commands on sessions and their open files.
//
// A session's cache mode of a file is part of the state: the mode that the session was granted last, or has acknowledged
// after a recall. The openers of a file may have:
//
//	one session                    read-write if it has the file open for writing, else read
//	more, none of them writing     read
//	more, some of them writing     none
//
// A session that does not use an open file for a while may give up its cache (a close with Idle). It then does not count
// as an opener. Before it reads or writes again, it sends another Open. A session that may cache more than it does hears
// so with the answers to its commits and getattrs (mayRegain), and gets the higher mode by another Open, too.
//
// An Open takes effect at once. The leader recalls the caches of sessions that now have too much before it answers the
// Open. The session that opens may be among them, because writes through its earlier handles may still be in its memory.

// accessed notes that a file was read. Change stays as it is, so that clients keep their cached attributes.
// A report may be late: times that were set after the read stay.
func (t *Tx) accessed(ino rfs.InodeID) {
	if n := t.readNode(ino); n != nil && n.Atime < t.now && n.Ctime <= t.now {
		n.Atime = t.now
		t.set(keyOf(t.half, kInode).ino(ino), n.encode())
	}
}

func (s *Machine) openSession(t *Tx, nonce uint64, op *metapb.OpenSession) *metapb.Response {
	id := s.counters.NextSession
	if id == 0 {
		return metapb.Refuse(wire.StatusNoSpace, "session numbers are used up")
	}
	x := s.jobs.find(op.GetJob())
	if op.GetJob() != "" && x == nil {
		return unknownJob(op.GetJob())
	}
	s.counters.NextSession++
	l := &session{nonce: nonce, name: op.GetName(), opens: map[rfs.InodeID]struct{}{}}
	s.sessions[rfs.SessionID(id)] = l
	t.set(keyOf(t.half, kSession).u32(id), l.encode())
	if x == nil {
		return &metapb.Response{Session: id}
	}
	s.mountJob(t, rfs.SessionID(id), x)
	return &metapb.Response{Session: id, Jobs: []*metapb.Job{s.jobInfo(x)}}
}

// endSessions ends those of the sessions that are still open.
func (s *Machine) endSessions(t *Tx, op *metapb.EndSession) *metapb.Response {
	room := ReleaseStep
	for _, id := range op.GetSessions() {
		if l := s.sessions[rfs.SessionID(id)]; l != nil {
			l.died = op.GetExpired()
			if op.GetSilent() {
				s.noteLapses(t, rfs.SessionID(id), l)
			}
			room = s.releaseOrLeave(t, rfs.SessionID(id), l, room)
			s.endSession(t, rfs.SessionID(id), l)
		}
	}
	return &metapb.Response{}
}

func (s *Machine) endSession(t *Tx, id rfs.SessionID, l *session) {
	s.dropNumbers(t, id, l, l.died)
	s.unmountJob(t, id)
	delete(s.sessions, id)
	t.del(keyOf(t.half, kSession).u32(uint32(id)))
	if a := s.askers[l.nonce]; a != nil && a.session == id {
		a.session = 0
		t.dirty[l.nonce] = struct{}{}
	}
	n := s.counters.nextEnded
	s.counters.nextEnded++
	if l.died {
		s.fenceBelow = s.counters.nextEnded
	}
	s.ended[n] = id
	t.set(keyOf(t.half, kEnded).u32(n), binary.BigEndian.AppendUint32(nil, uint32(id)))
	if n > maxEnded {
		delete(s.ended, n-maxEnded)
		t.del(keyOf(t.half, kEnded).u32(n - maxEnded))
	}
	t.effects.Ended = append(t.effects.Ended, id)
}

func (s *Machine) addOpen(ino rfs.InodeID, id rfs.SessionID, o *open) {
	if s.opens[ino] == nil {
		s.opens[ino] = map[rfs.SessionID]*open{}
	}
	s.opens[ino][id] = o
	if l := s.sessionOf(id); l != nil {
		l.opens[ino] = struct{}{}
	}
}

func openKey(half byte, ino rfs.InodeID, id rfs.SessionID) key {
	return keyOf(half, kOpen).ino(ino).u32(uint32(id))
}

// users returns the one session that uses a file (0 if there are none or more), and whether any session may write to it.
// Idle openers do not count.
func (s *Machine) users(ino rfs.InodeID) (only rfs.SessionID, writers bool) {
	n := 0
	for id, o := range s.opens[ino] {
		if o.idle {
			continue
		}
		n++
		only, writers = id, writers || o.writers > 0
		if n > 1 && writers {
			break
		}
	}
	if n != 1 {
		only = 0
	}
	return only, writers
}

// hasWriters reports whether several sessions may write to a file. Idle openers do not count.
func (s *Machine) hasWriters(ino rfs.InodeID) bool {
	n := 0
	for _, o := range s.opens[ino] {
		if o.writers > 0 && !o.idle {
			if n++; n > 1 {
				return true
			}
		}
	}
	return false
}

// mayCache returns the highest cache mode of a session for a file with these users.
func mayCache(id, only rfs.SessionID, writers bool) attr.CacheMode {
	switch {
	case !writers:
		return attr.CacheRead
	case id == only:
		return attr.CacheReadWrite
	}
	return attr.CacheNone
}

// allowed returns the highest cache mode of a session that uses the file.
func (s *Machine) allowed(ino rfs.InodeID, id rfs.SessionID) attr.CacheMode {
	only, writers := s.users(ino)
	return mayCache(id, only, writers)
}

// recalls returns the openers whose cache mode is too high, with the modes that they may have.
func (s *Machine) recalls(ino rfs.InodeID) (out map[rfs.SessionID]attr.CacheMode) {
	only, writers := s.users(ino)
	for id, o := range s.opens[ino] {
		if may := mayCache(id, only, writers); o.cache > may {
			if out == nil {
				out = map[rfs.SessionID]attr.CacheMode{}
			}
			out[id] = may
		}
	}
	return out
}

// mayRegain reports whether a session that uses the file may have a higher cache mode than it has.
func (s *Machine) mayRegain(ino rfs.InodeID, id rfs.SessionID) bool {
	o := s.opens[ino][id]
	return o != nil && !o.idle && o.cache < attr.CacheReadWrite && o.cache < s.allowed(ino, id)
}

func (s *Machine) open(t *Tx, id rfs.SessionID, op *metapb.Open) *metapb.Response {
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
	t.countAgain(n)
	rep := &metapb.Response{Open: &metapb.OpenResult{}}
	s.addOpener(t, id, n.Inode, mode, rep.Open)
	rep.Attr = attr.ToPB(&n.Attr)
	return rep
}

// addOpener records one more opening of the file.
func (s *Machine) addOpener(t *Tx, id rfs.SessionID, ino rfs.InodeID, mode attr.OpenMode, res *metapb.OpenResult) {
	o := s.opens[ino][id]
	if o == nil {
		o = &open{}
		s.addOpen(ino, id, o)
	}
	if mode&attr.OpenRead != 0 {
		o.readers++
	}
	if mode&attr.OpenWrite != 0 {
		o.writers++
	}
	if o.writers > 0 {
		s.noteUse(id, ino, attr.UseWrite)
	}
	o.idle = false
	may := s.allowed(ino, id)
	if may >= o.cache { // else it is recalled: only the session can say that it has come down
		o.cache, o.grant = may, t.index
	}
	t.set(openKey(t.half, ino, id), o.encode())
	res.Cache, res.Grant = uint32(may), t.index
	t.effects.Opens = append(t.effects.Opens, ino)
}

func (s *Machine) close(t *Tx, id rfs.SessionID, op *metapb.Close) *metapb.Response {
	rep, room := &metapb.Response{}, ReleaseStep
	for _, f := range op.GetFiles() {
		if id == 0 {
			room = s.releaseFile(t, rfs.InodeID(f.GetInode()), room)
		}
		if f.GetCommit() != nil {
			a := s.commitSize(t, f.GetCommit()).GetAttr()
			rep.Committed = append(rep.Committed, &metapb.Attr{Size: a.GetSize(), Change: a.GetChange(), Holes: a.GetHoles(), Account: a.GetAccount()})
		}
		ino := rfs.InodeID(f.GetInode())
		if attr.OpenMode(f.GetMode())&attr.Accessed != 0 && s.cmap.Has(placement.Version2) {
			t.accessed(ino)
		}
		o := s.opens[ino][id]
		if o == nil {
			continue // closed already: the session's record was dropped with the file
		}
		n := max(f.GetCount(), 1)
		if attr.OpenMode(f.GetMode())&attr.OpenRead != 0 {
			o.readers -= min(n, o.readers)
		}
		if attr.OpenMode(f.GetMode())&attr.OpenWrite != 0 {
			o.writers -= min(n, o.writers)
			if attr.OpenMode(f.GetMode())&attr.Unwritten == 0 {
				t.markWritten(ino, false)
			}
		}
		if attr.OpenMode(f.GetMode())&attr.Idle != 0 && s.cmap.Has(placement.Version2) {
			o.idle, o.cache = true, attr.CacheNone
		}
		s.closed(t, id, ino, o)
	}
	return rep
}

// markWritten notes that there may be shards of a file, if the session had it open for writing and has not said so by a Commit, or if the
// session ended: then it may have written more than it said.
func (t *Tx) markWritten(ino rfs.InodeID, ended bool) {
	if n := t.readNode(ino); n != nil && n.IsRegular() && (!n.written || ended && n.reach > 0) {
		n.written, n.reach = true, 0
		t.set(keyOf(t.half, kInode).ino(ino), n.encode()) // no change that anyone sees
	}
}

// closed stores the openings that remain. The last close of a file without a name deletes the file.
func (s *Machine) closed(t *Tx, id rfs.SessionID, ino rfs.InodeID, o *open) {
	t.effects.Opens = append(t.effects.Opens, ino)
	if o.readers+o.writers > 0 {
		if o.writers == 0 {
			o.cache = min(o.cache, attr.CacheRead)
		}
		t.set(openKey(t.half, ino, id), o.encode())
		return
	}
	t.del(openKey(t.half, ino, id))
	delete(s.opens[ino], id)
	if o.cache == attr.CacheNames {
		s.endedDelegations++
	}
	if l := s.sessionOf(id); l != nil {
		delete(l.opens, ino)
		s.dropLeftover(t, id, l)
	}
	if len(s.opens[ino]) > 0 {
		return
	}
	delete(s.opens, ino)
	if n := t.readNode(ino); n != nil && n.Nlink == 0 && !n.IsDir() { // RemoveFiles deletes directories
		s.dropNode(t, n)
	}
}

// recallDone lowers the cache mode of a session, unless it got a new grant since the recall, and takes over the locks for
// which it answered.
func (s *Machine) recallDone(t *Tx, id rfs.SessionID, op *metapb.RecallDone) *metapb.Response {
	ino := rfs.InodeID(op.GetInode())
	if account := attr.ReservedIn(ino); account != 0 && s.cmap.Has(placement.Version3) {
		s.unreserveFiles(t, id, account)
	}
	if op.GetHome() != nil {
		s.fromHome(t, id, ino, op.GetHome())
	}
	o := s.opens[ino][id]
	if o == nil || o.grant > op.GetAt() {
		return &metapb.Response{}
	}
	o.cache = min(o.cache, attr.CacheMode(op.GetMode()))
	t.set(openKey(t.half, ino, id), o.encode())
	t.effects.Opens = append(t.effects.Opens, ino)
	return &metapb.Response{}
}
