package state

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A hashLister answers a ListHashes from one view of the state.
type hashLister struct {
	visitor
	isAdmin bool                 // the query has no caller
	steady  map[rfs.InodeID]bool // directories and link groups that are not delegated for changes
	damage  assessor
}

func (s *Machine) listHashes(v visitor, at *Inode, q *metapb.SubtreeQuery, budget int) (*metapb.Response, error) {
	op := q.GetListHashes()
	if !s.Map().Has(placement.Version6) {
		return metapb.Refuse(wire.StatusUnsupported, "hashes are recorded from cluster version 6 on"), nil
	}
	at, left, no, err := v.walk(at, op.GetBelow())
	if at == nil {
		return no, err
	} else if at.isStub() {
		rest := &metapb.ListHashes{Below: left, Cookie: op.GetCookie(), Itself: op.GetItself()}
		return &metapb.Response{Subtree: &metapb.SubtreeReply{Crossing: crossingTo(at, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListHashes{ListHashes: rest}})}}, nil
	}
	l, page := hashLister{v, q.GetCaller() == nil, map[rfs.InodeID]bool{}, s.damage.assessorNow()}, &metapb.SubtreeReply{}
	add := func(n *Inode, name []byte, cookie uint64) (_ bool, err error) {
		if no, err = l.delegated(n); no != nil || err != nil {
			return false, err
		}
		x, err := l.hashed(n)
		x.Name, x.Cookie = slices.Clone(name), cookie
		if x.Border {
			budget -= maxHashedDir
		}
		if budget -= proto.Size(x) + 3; budget < 0 && len(page.Hashed) > 0 {
			page.More = true
			return false, err
		}
		page.Hashed = append(page.Hashed, x)
		return true, err
	}
	switch {
	case op.GetItself():
		_, err = add(at, nil, 0)
	case !at.IsDir():
		no = metapb.Refused(wire.StatusNotDir)
	case !v.mayList(at):
		no = metapb.Refused(wire.StatusAccess)
	default:
		if no, err = l.heldForChanges(at.Inode); no != nil || err != nil {
			break
		}
		err = v.entries(at.Inode, op.GetCookie()+1, func(cookie uint64, x dirent) (bool, error) {
			n, err := v.node(x.inode)
			if n == nil || err != nil { // a placeholder has no inode
				return true, err
			}
			return add(n, x.name, cookie)
		})
	}
	if no != nil || err != nil {
		return no, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, x := range page.Hashed {
		x.Writers = x.GetMode()&attr.TypeMask == attr.TypeFile && s.grants.mayBeWritten(rfs.InodeID(x.GetInode()))
	}
	return &metapb.Response{Subtree: page}, nil
}

// walk resolves a path of names, starting from at. It returns the inode or a refusal. It stops at a stub, and returns
// the names that are left. After a disk error, the refusal means nothing.
func (v visitor) walk(at *Inode, names [][]byte) (_ *Inode, left [][]byte, _ *metapb.Response, _ error) {
	for ; len(names) > 0 && !at.isStub(); names = names[1:] {
		if !at.IsDir() {
			return nil, nil, metapb.Refused(wire.StatusNotDir), nil
		} else if !v.may(at, permit.Search) {
			return nil, nil, metapb.Refused(wire.StatusAccess), nil
		}
		p, err := v.find(at.Inode, names[0])
		if err == nil {
			at, err = v.node(p.ent.inode)
		}
		if at == nil || err != nil {
			return nil, nil, metapb.Refused(wire.StatusNotFound), err
		}
	}
	return at, names, nil, nil
}

// delegated returns the answer that causes a recall if a session may have unreported changes of the file n, and
// otherwise nil. A directory needs no recall, because it has no hash while it is delegated for changes.
func (l hashLister) delegated(n *Inode) (*metapb.Response, error) {
	if n.IsDir() {
		return nil, nil
	}
	return l.heldForChanges(n.CoveredBy())
}

// heldForChanges returns the answer that causes a recall if a directory or link group is delegated for changes. It
// reads the keys, since the mirror in memory may be newer than the view.
func (l hashLister) heldForChanges(object rfs.InodeID) (no *metapb.Response, err error) {
	if l.steady[object] {
		return nil, nil
	}
	err = l.scan(keyOf(l.half, kOpen).ino(object), nil, func(_, v []byte) (bool, error) {
		o, err := decodeOpen(v)
		if err == nil && o.writers > 0 { // all holders have the same mode
			no = &metapb.Response{Delegated: uint64(object)}
		}
		return false, err
	})
	l.steady[object] = no == nil
	return no, err
}

// maxHashedDir bounds the size of a directory's Hashed without its name.
const maxHashedDir = 144

func (l hashLister) hashed(n *Inode) (*metapb.Hashed, error) {
	if n.isStub() {
		return &metapb.Hashed{Inode: uint64(n.Inode), Mode: attr.TypeDir, Border: true}, nil
	}
	x := &metapb.Hashed{Inode: uint64(n.Inode), Mode: n.Mode, Size: n.Size, Target: []byte(n.target), Linked: n.IsLinked(),
		Uid: n.UID, Gid: n.GID, Mtime: n.Mtime, Ctime: n.Ctime}
	h, err := l.hash(n.Inode)
	if err == nil && h.sum != nil && !l.damage.isCertain() { // a forfeit visits no file, so it has voided no hash
		var doubt *metapb.Damage
		if doubt, err = l.damage.doubtOf(l.reader, n); doubt != nil || n.IsDir() {
			h = hash{}
		}
	}
	readers := attr.CommonReaders(attr.ReadersOf(&n.Attr), h.readers)
	switch {
	case l.isAdmin:
		x.Sum, x.Attrs, x.Readers = h.sum, h.attrs, readers
	case n.IsRegular() && l.may(n, permit.Read), n.IsDir() && l.mayList(n) && l.isAmong(h.readers):
		x.Sum, x.Attrs = h.sum, h.attrs
	}
	return x, err
}

// isAmong reports whether the caller is one of the readers r, or is allowed to read everything.
func (v visitor) isAmong(r *metapb.Readers) bool {
	if r == nil {
		return true
	}
	return v.Owns(&attr.Attr{Mode: attr.TypeDir, UID: r.GetUid()}) || v.InGroup(r.GetGid())
}
