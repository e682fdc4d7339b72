package state

import (
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

func (ns *names) setattr(t *Tx, id rfs.SessionID, op *metapb.Setattr) *metapb.Response {
	if op.GetCommit() != nil {
		ns.commitSize(t, op.GetCommit())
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
	if no := ns.accounts.mayGive(t, n, op); no != nil {
		return no
	}
	if op.Size != nil {
		tag := attr.TagFromPB(op.GetTag())
		if !tag.IsZero() { // the tag must be higher than those of all earlier writes
			tag.HLC = max(ns.cluster.counters.Clock+1, tag.HLC)
			ns.cluster.setClock(tag.HLC)
		}
		ns.resize(t, id, n, op, tag)
	}
	n.Set(op, t.now)
	if op.Mode != nil {
		t.chmodACL(n)
	}
	if op.Uid != nil {
		t.listForOwner(n)
	}
	t.putNode(n)
	ns.streams.noteInode(t, changeOf(op), n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// maxTrims bounds the truncations of a file that are under way. Clients finish
// them before they write beyond one, so that more than a few are never needed.
const maxTrims = 256

// resize sets the size. A truncation with a tag is recorded until the targets have dropped the bytes past it. It
// replaces recorded truncations to larger sizes.
func (ns *names) resize(t *Tx, id rfs.SessionID, n *Inode, op *metapb.Setattr, tag rfs.Tag) {
	size, end := op.GetSize(), ns.grants.writtenEnd(id, n)
	t.damage.settle(t, n)
	ns.extents.thaw(t, n)
	if size > 0 && !tag.IsZero() {
		ns.extents.leavePlace(t, n)
	}
	ns.extents.cut(t, n, size, attr.MaxFileSize)
	t.noteContent(n)
	if !tag.IsZero() && size < n.Size {
		ns.accounts.noteCut(t, n)
	}
	n.Attr.Resize(op, t.now)
	t.damage.truncated(t, n)
	ns.packs.count(t, n)
	if n.ext.writes.cut(size); size == 0 {
		n.ext.writes.forgetLoss()
	}
	if tag.IsZero() {
		return
	}
	ns.unsynced.noteChange(n, 0)
	ns.grants.cutRecover(t, n.Inode)
	ns.fallbacks.noteTruncation(t, n)
	*ns.shrunk.bucket(n.Inode) = t.index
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

func (ns *names) trimDone(t *Tx, op *metapb.TrimDone) *metapb.Response {
	n, tag := t.readNode(rfs.InodeID(op.GetInode())), attr.TagFromPB(op.GetTag())
	if n == nil {
		return metapb.Refused(wire.StatusStale)
	}
	if i := slices.IndexFunc(n.Trims, func(tr attr.Trim) bool { return tr.Tag == tag }); i >= 0 {
		n.Trims = slices.Delete(n.Trims, i, i+1)
		t.del(keyOf(t.half, kTrim).ino(n.Inode).tag(tag))
		if len(n.Trims) == 0 {
			ns.accounts.dropCut(t, n.Inode)
		}
		t.putNode(n)
	}
	return &metapb.Response{}
}

// trimSwept notes that the leader's cleaner has sent the TRIM of a truncation. The inode keeps the record, because a
// client still has to punch the last stripe.
func (ns *names) trimSwept(t *Tx, op *metapb.TrimSwept) *metapb.Response {
	n, tag := t.readAnyNode(rfs.InodeID(op.GetInode())), attr.TagFromPB(op.GetTag())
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

func (ns *names) commitSize(t *Tx, op *metapb.Commit) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusStale)
	case !n.IsRegular() || op.GetSize() < 0:
		return metapb.Refused(wire.StatusInvalid)
	}
	size, mtime := n.Size, n.Mtime
	ns.commitTo(t, n, op)
	t.putNode(n)
	if n.Size != size || n.Mtime != mtime {
		ns.streams.noteInode(t, unix.IN_MODIFY, n)
	}
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// commitTo gives an inode the size and the times that its writer reports.
func (ns *names) commitTo(t *Tx, n *Inode, op *metapb.Commit) {
	ns.cluster.seeClock(op.GetClock())
	ns.unsynced.raiseFloor(n, op)
	if op.GetMtime() != 0 || op.Written == nil && ns.cluster.has(placement.Version7) {
		// A close that gave up sends no report of its writes, so the bytes may have changed.
		t.noteContent(n)
	}
	if op.Place != nil && op.GetPlace().GetPack() == 0 && n.Place.Pack == 0 && op.GetMtime() == 0 && ns.cluster.has(placement.Version9) {
		op = proto.CloneOf(op) // another client has taken the file out of its pack first, and may have truncated it
		op.Run = nil
	}
	shared := (n.Filled.Unsure > 0 || op.GetUnsent() > 0) && ns.grants.hasWriters(n.Inode)
	if shared && !n.Filled.Doubt { // the unsure bytes may be another client's
		n.Filled.DropUnsure()
	}
	if n.Commit(op); shared {
		n.Filled.DropUnsure()
	}
	if was := n.packed.Pack; was != 0 && n.Place.Pack == 0 { // a reader may have copied the file out, unchanged
		t.keepForBackups(was)
	}
	ns.packs.count(t, n)
	ns.unsynced.noteCommit(t, n, op)
	ns.fallbacks.noteCommit(t, n)
	n.reaches(op.Stripes)
	n.written = true
}

func (ns *names) reserveAppend(t *Tx, op *metapb.ReserveAppend) *metapb.Response {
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

func (ns *names) setxattr(t *Tx, op *metapb.Setxattr) *metapb.Response {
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
	if ns.isACL(name) {
		if st := t.setACL(n, string(name), op.GetValue()); st != wire.StatusOK {
			return metapb.Refused(st)
		}
	} else {
		t.set(k, op.GetValue())
		n.plain = false
	}
	n.Ctime = t.now
	t.putNode(n)
	ns.streams.noteInode(t, unix.IN_ATTRIB, n)
	return &metapb.Response{}
}

func (ns *names) removexattr(t *Tx, op *metapb.Removexattr) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	if n == nil {
		return metapb.Refused(wire.StatusStale)
	}
	k := keyOf(t.half, kXattr).ino(n.Inode).bytes(op.GetName())
	switch there, acl := t.read(k) != nil, ns.isACL(op.GetName()); {
	case !there && acl:
		return &metapb.Response{} // without an ACL the mode decides, which is what the caller wants
	case !there:
		return metapb.Refused(wire.StatusNoAttr)
	case acl:
		t.putACL(n, string(op.GetName()), nil)
	default:
		t.del(k)
	}
	n.Ctime = t.now
	t.putNode(n)
	ns.streams.noteInode(t, unix.IN_ATTRIB, n)
	return &metapb.Response{}
}

func (ns *names) setLayout(t *Tx, op *metapb.SetLayout) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetInode()))
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	if ns.cluster.cmap.Pool(rfs.PoolID(op.GetPool())) == nil {
		return metapb.Refuse(wire.StatusNotFound, "there is no pool %d", op.GetPool())
	}
	if no := ns.cluster.refuseClosed(rfs.PoolID(op.GetPool())); no != nil {
		return no
	}
	d.Layout.Pool = rfs.PoolID(op.GetPool())
	d.Ctime = t.now
	t.putNode(d)
	return &metapb.Response{}
}
