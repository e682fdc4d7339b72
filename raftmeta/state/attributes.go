package state

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

func (s *Machine) setattr(t *Tx, id rfs.SessionID, op *metapb.Setattr) *metapb.Response {
	if op.GetCommit() != nil {
		s.commitSize(t, op.GetCommit())
	}
	n := t.readNode(rfs.InodeID(op.GetInode()))
	if n == nil {
		return metapb.Refused(wire.StatusStale)
	}
	if op.Size != nil {
		switch {
		case n.IsDir():
			return metapb.Refused(wire.StatusIsDir)
		case !n.IsRegular() || op.GetSize() < 0:
			return metapb.Refused(wire.StatusInvalid)
		case op.GetTag() != nil && len(n.Trims) >= maxTrims:
			return metapb.Refuse(wire.StatusNoSpace, "%d truncations of the file are under way: have they been carried out?", len(n.Trims))
		}
	}
	if no := t.mayGive(n, op); no != nil {
		return no
	}
	if op.Size != nil {
		tag := attr.TagFromPB(op.GetTag())
		if !tag.IsZero() { // above all that others wrote before
			s.counters.Clock = max(s.counters.Clock+1, tag.HLC)
			tag.HLC = s.counters.Clock
		}
		s.resize(t, id, n, op, tag)
	}
	n.Set(op, t.now)
	if op.Mode != nil {
		t.chmodACL(n)
	}
	t.putNode(n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// maxTrims bounds the truncations of a file that are under way. Clients finish
// them before they write beyond one, so that more than a few are never needed.
const maxTrims = 256

// resize sets the size. A truncation with a tag is recorded until the targets have dropped the bytes past it. It
// replaces recorded truncations to larger sizes.
func (s *Machine) resize(t *Tx, id rfs.SessionID, n *Inode, op *metapb.Setattr, tag rfs.Tag) {
	size, end := op.GetSize(), s.writtenEnd(id, n)
	if !tag.IsZero() && size < n.Size {
		s.noteCut(t, n)
	}
	n.Attr.Resize(op, t.now)
	s.countPacked(t, n)
	if tag.IsZero() {
		return
	}
	n.reach = 0 // each target that gets the TRIM remembers the tag, also if it never had bytes of the file
	kept := n.Trims[:0]
	for _, tr := range n.Trims {
		if tr.Size >= size && tr.Tag.Less(tag) || tr.Tag == tag {
			end = max(end, tr.Reach())
			t.del(keyOf(t.half, kTrim).ino(n.Inode).tag(tr.Tag))
			continue
		}
		kept = append(kept, tr)
	}
	if end == attr.MaxFileSize {
		end = 0
	}
	n.Trims = append(kept, attr.Trim{Size: size, Tag: tag, End: end})
	q := &truncation{session: id, size: size, layout: n.Layout, end: end}
	t.set(keyOf(t.half, kTrim).ino(n.Inode).tag(tag), q.encode())
}

// writtenEnd returns the end of all bytes that clients have written to a file and not truncated, or MaxFileSize if it is not known.
// A write to a shared file returns after the service knows the size. The session that asks reports its own with its request.
func (s *Machine) writtenEnd(id rfs.SessionID, n *Inode) int64 {
	if !s.cmap.Has(placement.Version2) || s.recovers(n.Inode) {
		return attr.MaxFileSize
	}
	for other, o := range s.opens[n.Inode] {
		if other != id && o.cache == attr.CacheReadWrite { // it still has to answer a recall
			return attr.MaxFileSize
		}
	}
	return max(n.Size, 1) // 0 stands for an end that is not known
}

func (s *Machine) trimDone(t *Tx, op *metapb.TrimDone) *metapb.Response {
	n, tag := t.readNode(rfs.InodeID(op.GetInode())), attr.TagFromPB(op.GetTag())
	if n == nil {
		return metapb.Refused(wire.StatusStale)
	}
	for i, tr := range n.Trims {
		if tr.Tag == tag {
			n.Trims = append(n.Trims[:i], n.Trims[i+1:]...)
			t.del(keyOf(t.half, kTrim).ino(n.Inode).tag(tag))
			if len(n.Trims) == 0 {
				s.dropCut(t, n.Inode)
			}
			t.putNode(n)
			break
		}
	}
	return &metapb.Response{}
}

// trimSwept notes that the cleaner has sent the TRIM. The punch remains.
func (s *Machine) trimSwept(t *Tx, op *metapb.TrimSwept) *metapb.Response {
	n, tag := t.readNode(rfs.InodeID(op.GetInode())), attr.TagFromPB(op.GetTag())
	t.del(keyOf(t.half, kTrim).ino(rfs.InodeID(op.GetInode())).tag(tag))
	if n == nil {
		return &metapb.Response{}
	}
	for i := range n.Trims {
		if n.Trims[i].Tag == tag {
			n.Trims[i].Swept = true
			t.putNode(n)
		}
	}
	return &metapb.Response{}
}

func (s *Machine) commitSize(t *Tx, op *metapb.Commit) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case !n.IsRegular() || op.GetSize() < 0:
		return metapb.Refused(wire.StatusInvalid)
	}
	s.commitTo(t, n, op)
	t.putNode(n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// commitTo gives an inode the size and the times that its writer reports.
func (s *Machine) commitTo(t *Tx, n *Inode, op *metapb.Commit) {
	s.counters.Clock = max(s.counters.Clock, op.GetClock())
	shared := (n.Filled.Unsure > 0 || op.GetUnsent() > 0) && s.hasWriters(n.Inode)
	if shared && !n.Filled.Doubt { // they may be another client's
		n.Filled.DropUnsure()
	}
	if n.Commit(op); shared {
		n.Filled.DropUnsure()
	}
	s.countPacked(t, n)
	n.reaches(op.Stripes)
	n.written = true
}

func (s *Machine) reserveAppend(t *Tx, op *metapb.ReserveAppend) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case !n.IsRegular() || op.GetN() < 0:
		return metapb.Refused(wire.StatusInvalid)
	case op.GetN() > attr.MaxFileSize-n.Size:
		return metapb.Refused(wire.StatusFileTooBig)
	}
	off := n.Size
	n.Size += op.GetN()
	n.Mtime, n.Ctime = t.now, t.now
	t.putNode(n)
	return &metapb.Response{Offset: off}
}

func (s *Machine) setxattr(t *Tx, op *metapb.Setxattr) *metapb.Response {
	ino, name, flags := rfs.InodeID(op.GetInode()), op.GetName(), attr.XattrFlags(op.GetFlags())
	n, st := t.readNode(ino), attr.CheckXattr(name, op.GetValue())
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case flags&^(attr.XattrCreate|attr.XattrReplace) != 0 || flags == attr.XattrCreate|attr.XattrReplace:
		return metapb.Refused(wire.StatusInvalid)
	case st != wire.StatusOK:
		return metapb.Refused(st)
	}
	k := keyOf(t.half, kXattr).ino(ino).bytes(name)
	there := t.read(k) != nil
	switch {
	case there && flags == attr.XattrCreate:
		return metapb.Refused(wire.StatusExist)
	case !there && flags == attr.XattrReplace:
		return metapb.Refused(wire.StatusNoAttr)
	}
	if s.isACL(name) {
		if st := t.setACL(n, string(name), op.GetValue()); st != wire.StatusOK {
			return metapb.Refused(st)
		}
	} else {
		t.set(k, op.GetValue())
		n.plain = false
	}
	n.Ctime = t.now
	t.putNode(n)
	return &metapb.Response{}
}

func (s *Machine) removexattr(t *Tx, op *metapb.Removexattr) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	if n == nil {
		return metapb.Refused(wire.StatusStale)
	}
	k := keyOf(t.half, kXattr).ino(n.Inode).bytes(op.GetName())
	if t.read(k) == nil && s.isACL(op.GetName()) {
		return &metapb.Response{} // the mode alone counts already
	}
	if t.read(k) == nil {
		return metapb.Refused(wire.StatusNoAttr)
	}
	if s.isACL(op.GetName()) {
		t.putACL(n, string(op.GetName()), nil)
	} else {
		t.del(k)
	}
	n.Ctime = t.now
	t.putNode(n)
	return &metapb.Response{}
}

func (s *Machine) setLayout(t *Tx, op *metapb.SetLayout) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetInode()))
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	if s.cmap.Pool(rfs.PoolID(op.GetPool())) == nil {
		return metapb.Refuse(wire.StatusNotFound, "there is no pool %d", op.GetPool())
	}
	d.Layout.Pool = rfs.PoolID(op.GetPool())
	d.Ctime = t.now
	t.putNode(d)
	return &metapb.Response{}
}
