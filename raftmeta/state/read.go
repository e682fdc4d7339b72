package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Queries. They read the state as of one applied index. Their answers about openers and locks are of that moment or
// later.

// Read answers a query that needs nothing but the state. An error is the disk's.
func (s *Machine) Read(id rfs.SessionID, q *metapb.Query) (*metapb.Response, error) {
	switch op := q.GetOp().(type) {
	case *metapb.Query_TestLock:
		return s.testLock(id, op.TestLock), nil
	case *metapb.Query_Statfs:
		return s.statfs(), nil
	case *metapb.Query_Openers:
		return s.openers(rfs.InodeID(op.Openers.GetInode())), nil
	case *metapb.Query_Untouched:
		return s.untouched(op.Untouched), nil
	case *metapb.Query_ListOwners:
		return s.listOwners(op.ListOwners), nil
	case *metapb.Query_ListQuotas:
		return s.listQuotas(op.ListQuotas)
	case *metapb.Query_ListJobs:
		return s.listJobs(op.ListJobs), nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if id != 0 && s.sessions[id] == nil { // files that it had open may be gone
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended", id), nil
	}
	for {
		if dir := s.delegatedQuery(id, q); dir != 0 {
			return &metapb.Response{Delegated: uint64(dir)}, nil
		}
		returned := s.endedDelegations
		rep, err := answerFrom(reader{memoryOnly{}, s.half, s.cache}, q)
		if errors.Is(err, errNotCached) {
			index, found, snap := s.index, new(cache), s.db.NewSnapshot()
			r := reader{snap, s.half, found}
			s.mu.RUnlock() // the disk may take its time
			rep, err = answerFrom(r, q)
			snap.Close()
			s.mu.RLock()
			switch {
			case err != nil: // there may be no answer
			case s.index == index:
				s.cache.merge(found)
			default:
				s.renew(rep)
			}
		}
		if dir := s.hiddenIn(id, rep); dir != 0 {
			return &metapb.Response{Delegated: uint64(dir)}, nil
		}
		if s.endedDelegations == returned { // a delegation ended meanwhile, and its changes may be missing from the answer
			s.noteWriters(rep, id)
			if s.mayRegain(rfs.InodeID(rep.GetAttr().GetInode()), id) {
				rep.Open = &metapb.OpenResult{}
			}
			return rep, err
		}
	}
}

// hiddenIn returns the directory or link group of a file in an answer whose attributes only another session than id knows, or 0. mu is held.
func (s *Machine) hiddenIn(id rfs.SessionID, rep *metapb.Response) rfs.InodeID {
	hidden := func(p *metapb.Attr) rfs.InodeID {
		a := attr.Attr{Inode: rfs.InodeID(p.GetInode()), Mode: p.GetMode(), Nlink: p.GetNlink(), Parent: rfs.InodeID(p.GetParent())}
		if !a.IsDir() && s.isHidden(id, a.CoveredBy()) {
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

// renew puts newer attributes into an answer that was read from the disk. A writer may have closed its file meanwhile,
// and then nothing marks the old attributes as old. mu is held.
func (s *Machine) renew(rep *metapb.Response) {
	newest := func(a *metapb.Attr) *metapb.Attr {
		n, err := reader{memoryOnly{}, s.half, s.cache}.node(rfs.InodeID(a.GetInode())) // recent changes are in the cache
		if n == nil || err != nil {
			return a
		}
		return n.answer()
	}
	rep.Attr = newest(rep.GetAttr())
	for _, e := range rep.GetEntries() {
		e.Attr = newest(e.GetAttr())
	}
}

// memoryOnly stands for the store while Machine.mu is held: it finds nothing, so that the caller does not wait for the
// disk.
type memoryOnly struct{ pebble.Reader }

var errNotCached = errors.New("not in memory")

func (memoryOnly) Get([]byte) ([]byte, io.Closer, error)                 { return nil, nil, errNotCached }
func (memoryOnly) NewIter(*pebble.IterOptions) (*pebble.Iterator, error) { return nil, errNotCached }

func answerFrom(r reader, q *metapb.Query) (*metapb.Response, error) {
	switch op := q.GetOp().(type) {
	case *metapb.Query_Lookup:
		return lookup(r, op.Lookup)
	case *metapb.Query_Getattr:
		return getattr(r, rfs.InodeID(op.Getattr.GetInode()))
	case *metapb.Query_Readdir:
		if attr.IsGroup(rfs.InodeID(op.Readdir.GetInode())) {
			return listGroup(r, op.Readdir)
		}
		return readdir(r, op.Readdir)
	case *metapb.Query_Readlink:
		return readlink(r, rfs.InodeID(op.Readlink.GetInode()))
	case *metapb.Query_Getxattr:
		return getxattr(r, op.Getxattr)
	case *metapb.Query_Listxattr:
		return listxattr(r, rfs.InodeID(op.Listxattr.GetInode()))
	}
	return metapb.Refuse(wire.StatusUnknownOp, "a query that this version does not know: upgrade this replica"), nil
}

// noteWriters marks the files in an answer whose size other sessions may know better. mu is held.
func (s *Machine) noteWriters(rep *metapb.Response, id rfs.SessionID) {
	note := func(a *metapb.Attr) {
		if ino := rfs.InodeID(a.GetInode()); len(s.writers(id, ino)) > 0 || s.recovers(ino) {
			a.Writers = true
		}
	}
	note(rep.GetAttr())
	for _, e := range rep.GetEntries() {
		note(e.GetAttr())
	}
}

func getattr(r reader, ino rfs.InodeID) (*metapb.Response, error) {
	n, err := r.node(ino)
	if n == nil || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	return &metapb.Response{Attr: n.answer()}, nil
}

func lookup(r reader, op *metapb.Lookup) (*metapb.Response, error) {
	d, err := r.node(rfs.InodeID(op.GetParent()))
	switch {
	case err != nil:
		return nil, err
	case d == nil:
		return metapb.Refused(wire.StatusStale), nil
	case !d.IsDir():
		return metapb.Refused(wire.StatusNotDir), nil
	}
	ino := d.Inode
	switch string(op.GetName()) {
	case ".":
	case "..":
		ino = d.Parent
	default:
		p, err := r.find(d.Inode, op.GetName())
		if err != nil || p.ent.typ == 0 {
			return metapb.Refused(wire.StatusNotFound), err
		}
		ino = p.ent.inode
	}
	return getattr(r, ino)
}

// readdirDefault bounds the bytes of an answer when the request has no bound.
const readdirDefault = 64 << 10

func readdir(r reader, op *metapb.Readdir) (*metapb.Response, error) {
	d, err := r.node(rfs.InodeID(op.GetInode()))
	switch {
	case err != nil:
		return nil, err
	case d == nil:
		return metapb.Refused(wire.StatusStale), nil
	case !d.IsDir():
		return metapb.Refused(wire.StatusNotDir), nil
	}
	l := newListing(r, op)
	prefix := keyOf(r.half, kEntry).ino(d.Inode)
	start := keyOf(r.half, kEntry).ino(d.Inode).u64(op.GetCookie() + 1)
	err = r.scan(prefix, start, func(k, val []byte) (bool, error) {
		x, err := decodeDirent(val)
		if err != nil || x.typ == 0 {
			return true, err
		}
		var n *Inode
		if op.GetPlus() {
			if n, err = r.node(x.inode); n == nil || err != nil {
				return true, err
			}
		}
		return l.add(&metapb.DirEntry{Name: slices.Clone(x.name), Inode: uint64(x.inode), Type: uint32(x.typ) << 12, Cookie: binary.BigEndian.Uint64(k[8:])}, n)
	})
	return l.rep, err
}

// A listing is the answer to a Readdir while it is being made.
type listing struct {
	r    reader
	op   *metapb.Readdir
	rep  *metapb.Response
	room int // in bytes
}

func newListing(r reader, op *metapb.Readdir) *listing {
	return &listing{r, op, &metapb.Response{Eof: true}, int(cmp.Or(op.GetBytes(), readdirDefault))}
}

// add adds an entry, with as much of its inode n as the query asks for. It returns false if the entry does not fit.
func (l *listing) add(e *metapb.DirEntry, n *Inode) (fits bool, err error) {
	if l.op.GetPlus() {
		e.Attr = n.answer()
		if l.op.GetXattrs() && !n.plain && !n.IsDir() {
			if e.Xattrs, err = l.r.xattrs(n.Inode); err != nil {
				return false, err
			}
		}
	}
	size, has := proto.Size(e)+4, len(l.rep.Entries)
	if full := l.op.GetLimit() > 0 && has >= int(l.op.GetLimit()); full || l.room < size && has > 0 {
		l.rep.Eof = false
		return false, nil
	}
	l.room -= size
	l.rep.Entries = append(l.rep.Entries, e)
	return true, nil
}

// maxListed bounds the bytes of a file's extended attributes in a listing.
const maxListed = 256

// xattrs returns the extended attributes of an inode, or nil if they are many.
func (r reader) xattrs(ino rfs.InodeID) (*metapb.Xattrs, error) {
	all, size := &metapb.Xattrs{}, 0
	err := r.scan(keyOf(r.half, kXattr).ino(ino), nil, func(k, v []byte) (bool, error) {
		if size += len(k) - 8 + len(v); size > maxListed {
			all = nil
			return false, nil
		}
		all.Names, all.Values = append(all.Names, slices.Clone(k[8:])), append(all.Values, slices.Clone(v))
		return true, nil
	})
	return all, err
}

func readlink(r reader, ino rfs.InodeID) (*metapb.Response, error) {
	n, err := r.node(ino)
	switch {
	case err != nil:
		return nil, err
	case n == nil:
		return metapb.Refused(wire.StatusStale), nil
	case n.Type() != attr.TypeLink:
		return metapb.Refused(wire.StatusInvalid), nil
	}
	return &metapb.Response{Value: []byte(n.target)}, nil
}

// answer returns the attributes for a query. The answers to commands lack Plain: they are a part of the state, also for replicas of the first release.
func (n *Inode) answer() *metapb.Attr {
	a := attr.ToPB(&n.Attr)
	a.Plain = n.plain
	return a
}

func getxattr(r reader, op *metapb.Getxattr) (*metapb.Response, error) {
	n, err := r.node(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil || err != nil:
		return metapb.Refused(wire.StatusStale), err
	case n.plain:
		return metapb.Refused(wire.StatusNoAttr), nil
	}
	val, err := r.get(keyOf(r.half, kXattr).ino(n.Inode).bytes(op.GetName()))
	if val == nil || err != nil {
		return metapb.Refused(wire.StatusNoAttr), err
	}
	return &metapb.Response{Value: val}, nil
}

func listxattr(r reader, ino rfs.InodeID) (*metapb.Response, error) {
	n, err := r.node(ino)
	if n == nil || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	rep := &metapb.Response{}
	err = r.scan(keyOf(r.half, kXattr).ino(ino), nil, func(k, _ []byte) (bool, error) {
		rep.Names = append(rep.Names, slices.Clone(k[8:]))
		return true, nil
	})
	return rep, err
}

func (s *Machine) testLock(id rfs.SessionID, op *metapb.TestLock) *metapb.Response {
	l, ok := locks.FromPB(id, op.GetSpec())
	if !ok {
		return metapb.Refused(wire.StatusInvalid)
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if home, _ := s.lockHome(id, rfs.InodeID(op.GetInode())); home != 0 {
		return &metapb.Response{Delegated: op.GetInode()}
	}
	rep := &metapb.Response{}
	if lt := s.locksOf(rfs.InodeID(op.GetInode())); lt != nil && l.Type != attr.Unlock {
		lt.blockers(&l, func(b *locks.Lock) bool {
			rep.Lock = attr.LockToPB(b.Spec())
			return false
		})
	}
	return rep
}

func (s *Machine) openers(ino rfs.InodeID) *metapb.Response {
	s.mu.RLock()
	defer s.mu.RUnlock()
	rep := &metapb.Response{}
	for _, id := range slices.Sorted(maps.Keys(s.opens[ino])) {
		o := s.opens[ino][id]
		if s.leftovers[id] != nil {
			continue
		}
		rep.Openers = append(rep.Openers, &metapb.Opener{
			Session: uint32(id), Readers: o.readers, Writers: o.writers, Cache: uint32(o.cache), Grant: o.grant,
		})
	}
	return rep
}

// statfs adds up the targets. The space for file bytes follows from the overhead of the first pool.
func (s *Machine) statfs() *metapb.Response {
	s.mu.RLock()
	m, inodes := s.cmap, s.counters.Inodes
	s.mu.RUnlock()
	f := &metapb.Statfs{Inodes: inodes}
	// Files walk all slots, and a target has slots by its capacity: the fullest one ends it.
	free, up, least := int64(0), int64(0), 1.0
	for i := range m.Targets {
		t := &m.Targets[i]
		f.Capacity += t.Capacity
		f.Used += t.Used
		if t.State == placement.Up && !t.Draining {
			free += max(t.Capacity-t.Used, 0)
			up += t.Capacity
			least = min(least, t.Free())
		}
	}
	if len(m.Pools) > 0 {
		k, w := int64(m.Pools[0].Scheme.K), int64(m.Pools[0].Scheme.Width())
		f.Usable, f.Free = f.Capacity/w*k, free/w*k
		f.Avail = proto.Int64(min(f.Free, int64(float64(up)*least)/w*k))
	}
	return &metapb.Response{Statfs: f}
}

// SessionInfos returns all sessions, with the numbers of their open files, directories and locks.
func (s *Machine) SessionInfos() (out []*metapb.SessionInfo) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	locks := map[rfs.SessionID]uint32{}
	for _, t := range s.locks {
		owners := map[rfs.SessionID]struct{}{}
		if t.home != 0 {
			owners[t.home] = struct{}{}
		}
		for i := range t.held {
			owners[t.held[i].Who.Session] = struct{}{}
		}
		for _, w := range t.waits {
			if w.granted {
				owners[w.want.Who.Session] = struct{}{}
			}
		}
		for id := range owners {
			locks[id]++
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.sessions)) {
		x := &metapb.SessionInfo{Id: uint32(id), Name: s.sessions[id].name, Locks: locks[id]}
		for ino := range s.sessions[id].opens {
			switch o := s.opens[ino][id]; {
			case o.cache == attr.CacheNames:
				x.Dirs++
			case o.writers > 0:
				x.Writing++
				x.Files++
			default:
				x.Files++
			}
		}
		out = append(out, x)
	}
	return out
}

// HeartbeatReply returns the answer to a daemon's heartbeat.
func (s *Machine) HeartbeatReply(h *metapb.Heartbeat, lease time.Duration) *metapb.HeartbeatReply {
	s.mu.RLock()
	defer s.mu.RUnlock()
	rep := &metapb.HeartbeatReply{MapEpoch: uint32(s.cmap.Epoch), Lease: int64(lease)}
	s.tellEnded(h, rep)
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); !t.GetFailed() && !s.cmap.IsUp(id) {
			rep.Down = append(rep.Down, id[:])
		}
	}
	return rep
}

// LockStatus returns how a wait for a lock ended, or nil while it goes on.
func (s *Machine) LockStatus(k RequestID, id rfs.SessionID) *metapb.Response {
	s.mu.RLock()
	defer s.mu.RUnlock()
	ino, ok := s.waits[k]
	switch {
	case s.sessions[id] == nil:
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended", id)
	case !ok:
		return metapb.Refused(wire.StatusStale) // the file is gone
	case s.locksOf(ino).find(k).granted:
		return &metapb.Response{}
	}
	return nil
}
