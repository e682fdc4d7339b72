package state

import (
	"cmp"
	"errors"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file answers queries. A query reads the state as of one applied Raft index, but what it reports about openers
// and locks may be newer.

// Read answers a query that needs nothing but the state. It returns an error only if reading the disk fails.
func (s *Machine) Read(id rfs.SessionID, q *metapb.Query) (*metapb.Response, error) {
	if q.GetSnapshot() != 0 {
		return s.readSnapshot(q)
	}
	switch op := q.GetOp().(type) {
	case *metapb.Query_TestLock:
		return s.fileLocks.testLock(id, op.TestLock), nil
	case *metapb.Query_Statfs:
		return s.StatfsWith(nil), nil
	case *metapb.Query_Openers:
		return s.grants.openers(rfs.InodeID(op.Openers.GetInode())), nil
	case *metapb.Query_Untouched:
		return s.lapses.untouched(op.Untouched), nil
	case *metapb.Query_GetLoss:
		return s.names.unsynced.getLoss(id, op.GetLoss)
	case *metapb.Query_GetDoubt:
		return s.damage.getDoubt(op.GetDoubt)
	case *metapb.Query_GetLeaves: // those of a damaged file would spare the read that fails
		if is, err := s.damage.has(op.GetLeaves.GetInode()); is || err != nil {
			return &metapb.Response{}, err
		}
	case *metapb.Query_ListDamage:
		return s.damage.list(op.ListDamage)
	case *metapb.Query_ListOwners:
		return s.sessions.listOwners(op.ListOwners), nil
	case *metapb.Query_ListQuotas:
		return s.accounts.listQuotas(op.ListQuotas)
	case *metapb.Query_ListJobs:
		return s.jobs.listJobs(op.ListJobs), nil
	case *metapb.Query_GetStock:
		return s.getStock()
	case *metapb.Query_GetGroups:
		return grouppb.Answer(groupView{s}.Table()), nil
	case *metapb.Query_ListRecords:
		return s.listRecords(op.ListRecords)
	case *metapb.Query_Subtree:
		return s.askSubtree(op.Subtree)
	case *metapb.Query_Lookup:
		if op.Lookup.GetClaim() {
			return s.claim(id, q)
		}
	case *metapb.Query_Getattr:
		if op.Getattr.GetCover() {
			return s.cover(id, q)
		}
	case *metapb.Query_ListTree:
		return s.listTree(id, op.ListTree)
	case *metapb.Query_Queries:
		return s.readAll(id, q)
	}
	return s.read(id, q)
}

// maxQueries bounds the answers to one Queries.
const maxQueries = 64

// readAll answers a batch of queries. The earlier answers in the batch count against each listing's byte limit.
func (s *Machine) readAll(id rfs.SessionID, q *metapb.Query) (*metapb.Response, error) {
	other := func(q *metapb.Query) bool { return q.GetLookup() == nil }
	if !attr.IsPlainRead(q) && slices.ContainsFunc(q.GetQueries().GetAll(), other) { // look-ups may claim their names
		return metapb.Refuse(wire.StatusBadRequest, "Queries with more than look-ups, attributes and listings"), nil
	}
	rep, all, used := &metapb.Response{}, q.GetQueries().GetAll(), uint32(0)
	for _, q := range all[:min(len(all), maxQueries)] {
		if op := q.GetReaddir(); op != nil {
			budget := cmp.Or(op.GetBytes(), readdirDefault)
			if used >= budget {
				break
			}
			op.Bytes = budget - used
		}
		one, err := s.Read(id, q)
		if err != nil {
			return nil, err
		}
		rep.Batch, used = append(rep.Batch, one), used+uint32(proto.Size(one))
	}
	return rep, nil
}

// read answers a query about names and inodes.
func (s *Machine) read(id rfs.SessionID, q *metapb.Query) (*metapb.Response, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if id != 0 && s.sessions.live[id] == nil { // files that it had open may be gone
		return sessionLost(id), nil
	}
	for {
		claims := s.grants.claims.Load()
		if rep := s.grants.delegatedQuery(id, q, claims); rep != nil {
			return rep, nil
		}
		returned := s.grants.endedDelegations
		rep, err := answerFrom(reader{r: memoryOnly{}, half: s.half, cache: s.cache}, q)
		if errors.Is(err, errNotCached) {
			rep, err = s.readDisk(q)
		}
		if dir := s.grants.hiddenIn(id, rep, claims); dir != 0 {
			return &metapb.Response{Delegated: uint64(dir)}, nil
		}
		if ino := s.names.fallbacks.withheldIn(q, rep); ino != 0 {
			return &metapb.Response{Delegated: ino, Paused: ino}, nil
		}
		if s.grants.endedDelegations == returned {
			// No delegation ended during the read. If one did, the answer may lack its changes, so the loop reads
			// again.
			s.grants.noteWriters(rep, id)
			if a := rep.GetAttr(); a.GetLayout().GetK() > 0 && s.grants.opens[rfs.InodeID(a.GetInode())][id] != nil {
				s.shrunk.tell(a)
			}
			if s.grants.mayRegain(rfs.InodeID(rep.GetAttr().GetInode()), id) {
				rep.Open = &metapb.OpenResult{}
			}
			return rep, err
		}
	}
}

// readDisk answers a query for which the cache is not enough. mu is held for reading, but not while the disk is read.
func (st *store) readDisk(q *metapb.Query) (*metapb.Response, error) {
	index, h, generation := st.index, st.cache, st.cache.now()
	var v View
	if q.GetLookup() != nil || q.GetGetattr() != nil {
		v = st.keyView()
	} else {
		v = st.view()
	}
	v.cache = new(cache)
	if op := q.GetLookup(); op != nil { // the directory is seldom what the cache lacks
		k := keyOf(st.half, kInode).u64(op.GetParent())
		if dir, ok := h.get(k); ok {
			v.cache.fill(0, k, dir)
		}
	}
	st.mu.RUnlock()
	rep, err := answerFrom(v.reader, q)
	v.Close()
	h.merge(generation, v.cache)
	st.mu.RLock()
	if err == nil && st.index != index {
		st.renew(rep)
	}
	return rep, err
}

// renew refreshes the attributes in an answer that was read from disk without the lock. A writer may have closed its
// file meanwhile, in which case nothing would mark the old attributes as stale. mu is held.
func (st *store) renew(rep *metapb.Response) {
	newest := func(a *metapb.Attr) *metapb.Attr {
		// Recent changes are in the cache.
		n, err := reader{r: memoryOnly{}, half: st.half, cache: st.cache}.node(rfs.InodeID(a.GetInode()))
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

// memoryOnly replaces Pebble while store.mu is held. Each read fails with errNotCached, so that nobody waits for the
// disk under the lock.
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
	case *metapb.Query_GetExtents:
		return getExtents(r, op.GetExtents)
	case *metapb.Query_GetLeaves:
		return getLeaves(r, op.GetLeaves)
	case *metapb.Query_Listxattr:
		return listxattr(r, op.Listxattr)
	}
	return metapb.Refuse(wire.StatusUnknownOp, "a query that this version does not know: upgrade this replica"), nil
}

func getattr(r reader, ino rfs.InodeID) (*metapb.Response, error) {
	n, err := r.node(ino)
	if n == nil || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	return &metapb.Response{Attr: n.answer()}, nil
}

// dir returns the directory ino. If it cannot, it returns the refusal to send to the client, and any disk error.
func (r reader) dir(ino rfs.InodeID) (*Inode, *metapb.Response, error) {
	d, err := r.node(ino)
	switch {
	case d == nil || err != nil:
		return nil, metapb.Refused(wire.StatusStale), err
	case !d.IsDir():
		return nil, metapb.Refused(wire.StatusNotDir), nil
	case d.isStub():
		return nil, metapb.Refuse(wire.StatusCrossDevice, "directory %v is in another metadata group", ino), nil
	}
	return d, nil, nil
}

func lookup(r reader, op *metapb.Lookup) (*metapb.Response, error) {
	d, no, err := r.dir(rfs.InodeID(op.GetParent()))
	if d == nil {
		return no, err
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
	d, no, err := r.dir(rfs.InodeID(op.GetInode()))
	if d == nil {
		return no, err
	}
	l := newListing(r, op)
	add := func(cookie uint64, x dirent) (_ bool, err error) {
		if x.typ == 0 {
			return true, nil
		}
		var n *Inode
		if op.GetPlus() {
			if n, err = r.node(x.inode); n == nil || err != nil {
				return true, err
			}
		}
		return l.add(&metapb.DirEntry{Name: slices.Clone(x.name), Inode: uint64(x.inode), Type: uint32(x.typ) << 12, Cookie: cookie}, n)
	}
	if len(op.GetNames()) == 0 {
		return l.rep, r.entries(d.Inode, op.GetCookie()+1, add)
	}
	for _, name := range op.GetNames() {
		p, err := r.find(d.Inode, name)
		if err != nil {
			return nil, err
		}
		if fits, err := add(p.cookie, p.ent); !fits || err != nil {
			return l.rep, err
		}
	}
	return l.rep, nil
}

// listGroup lists the files of a link group. Their cookies are their inode numbers.
func listGroup(r reader, op *metapb.Readdir) (*metapb.Response, error) {
	x, l := attr.GroupRange(rfs.InodeID(op.GetInode())), newListing(r, op)
	err := r.nodes(rfs.InodeID(max(x.Next, op.GetCookie()+1)), rfs.InodeID(x.End-1), func(n *Inode) (bool, error) {
		if !n.IsLinked() {
			return true, nil
		}
		return l.add(&metapb.DirEntry{Name: []byte(attr.NameInGroup(n.Inode)), Inode: uint64(n.Inode), Type: n.Type(), Cookie: uint64(n.Inode)}, n)
	})
	return l.rep, err
}

// A listing is the answer to a Readdir while it is being made.
type listing struct {
	r      reader
	op     *metapb.Readdir
	rep    *metapb.Response
	budget int // in bytes
}

func newListing(r reader, op *metapb.Readdir) *listing {
	return &listing{r, op, &metapb.Response{Eof: true}, int(cmp.Or(op.GetBytes(), readdirDefault))}
}

// add adds an entry, with as much of its inode n as the query asks for. It returns false if the entry does not fit.
func (l *listing) add(e *metapb.DirEntry, n *Inode) (fits bool, err error) {
	if l.op.GetPlus() {
		e.Attr = n.answer()
		if l.op.GetXattrs() && !n.plain && !n.IsDir() {
			if e.Xattrs, err = l.r.xattrs(n.Inode, maxListed); err != nil {
				return false, err
			}
		}
	}
	size, has := proto.Size(e)+4, len(l.rep.Entries)
	if full := l.op.GetLimit() > 0 && has >= int(l.op.GetLimit()); full || l.budget < size && has > 0 {
		l.rep.Eof = false
		return false, nil
	}
	l.budget -= size
	l.rep.Entries = append(l.rep.Entries, e)
	return true, nil
}

// maxListed bounds the bytes of a file's extended attributes in a listing.
const maxListed = 256

// maxValues bounds the bytes of a file's extended attributes in the answer to a Listxattr.
const maxValues = 512 << 10

// xattrs returns the extended attributes of an inode, or nil if they have more than most bytes.
func (r reader) xattrs(ino rfs.InodeID, most int) (*metapb.Xattrs, error) {
	all, size := &metapb.Xattrs{}, 0
	err := r.scan(keyOf(r.half, kXattr).ino(ino), nil, func(k, v []byte) (bool, error) {
		if size += len(k) - 8 + len(v); size > most {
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
	case n == nil || err != nil:
		return metapb.Refused(wire.StatusStale), err
	case n.Type() != attr.TypeLink:
		return metapb.Refused(wire.StatusInvalid), nil
	}
	return &metapb.Response{Value: []byte(n.target)}, nil
}

// answer returns the attributes for a query. The answers to commands lack Plain, Overwritable and Content, because
// those answers are stored, and must have the same bytes on replicas of release 0.1.
func (n *Inode) answer() *metapb.Attr {
	a := attr.ToPB(&n.Attr)
	a.Plain, a.Overwritable, a.Content = n.plain, n.hasNoShards(), n.ext.content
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

func listxattr(r reader, op *metapb.Listxattr) (*metapb.Response, error) {
	ino := rfs.InodeID(op.GetInode())
	n, err := r.node(ino)
	if n == nil || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	rep := &metapb.Response{}
	if op.GetValues() {
		if rep.Xattrs, err = r.xattrs(ino, maxValues); rep.Xattrs == nil {
			return metapb.Refuse(wire.StatusFileTooBig, "the extended attributes of %v have more than %d bytes", ino, maxValues), err
		}
		return rep, err
	}
	err = r.scan(keyOf(r.half, kXattr).ino(ino), nil, func(k, _ []byte) (bool, error) {
		rep.Names = append(rep.Names, slices.Clone(k[8:]))
		return true, nil
	})
	return rep, err
}
