package state

import (
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// clones implements the commands by which a client adds extents to a file (Clone) and removes them (Unshare).
type clones struct {
	grants   *grants
	catalog  *catalog
	extents  *extents
	pauses   *pauses
	streams  *streams
	unsynced *unsynced
}

// cloneStep is how many extents one Clone copies from its source, which takes a few milliseconds.
const cloneStep = 512

// clone makes a file share bytes of another. If that is impossible, it answers StatusUnsupported, and the client
// copies the bytes.
func (c *clones) clone(t *Tx, id rfs.SessionID, op *metapb.Clone) *metapb.Response {
	from := t.reader
	if tag := op.GetSnapshot(); tag != 0 {
		m := c.catalog.momentOf(tag)
		if m == nil {
			return metapb.Refused(wire.StatusStale)
		}
		from = from.at(m)
	}
	src, err := from.node(rfs.InodeID(op.GetSource()))
	t.fail(err)
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil || src == nil:
		return metapb.Refused(wire.StatusStale)
	case !n.IsRegular() || !src.IsRegular() || op.GetFrom() < 0 || op.GetTo() < 0 || op.GetLength() < 0 || op.GetLength() > attr.MaxFileSize-op.GetTo():
		return metapb.Refused(wire.StatusInvalid)
	case !c.takesExtents(id, n) || src.Layout.Pool != n.Layout.Pool || from.moment == nil && src.Inode == n.Inode:
		return metapb.Refused(wire.StatusUnsupported)
	}
	if from.moment == nil {
		if no := c.pauses.awaitFile(t, src.Inode); no != nil {
			return no
		}
	}
	if src.Filled.Doubt { // the true size is unknown until a reader checks the targets
		return metapb.Refused(wire.StatusUnsupported)
	}
	if t.damage.mayBeDamaged(t, from, src) || t.damage.isDamaged(t, t.reader, n) {
		return metapb.Refused(wire.StatusUnsupported)
	}
	length := min(op.GetLength(), src.Size-op.GetFrom())
	if length <= 0 {
		return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
	}
	all, upTo, err := from.content(src, op.GetFrom(), op.GetFrom()+length, cloneStep)
	t.fail(err)
	c.extents.seal(t, src)
	c.share(t, n, src, all, attr.Range{From: op.GetFrom(), To: upTo}, op.GetTo())
	n.Mtime, n.Ctime = t.now, t.now
	t.noteContent(n)
	t.putNode(n)
	c.streams.noteInode(t, unix.IN_MODIFY, n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr), Offset: upTo - op.GetFrom()}
}

// takesExtents reports whether n can be the destination of a clone. The session must be its only user, its size must
// be certain, and it must be neither packed nor being truncated.
func (c *clones) takesExtents(id rfs.SessionID, n *Inode) bool {
	only, _ := c.grants.users(n.Inode)
	o := c.grants.opens[n.Inode][id]
	return only == id && o != nil && o.cache == attr.CacheReadWrite && !c.grants.recovers(n.Inode) && n.Place.Pack == 0 && len(n.Trims) == 0 && n.Filled.Unsure == 0
}

// share copies the extents of a range of src into n, at the offset at. n gets a new object, so that later writes to
// these stripes do not meet older bytes there. The caller stores n.
func (c *clones) share(t *Tx, n, src *Inode, all []attr.Extent, of attr.Range, at int64) {
	shift := at - of.From
	end, whole := of.To+shift, at
	t.damage.settle(t, n)
	c.extents.renew(t, n)
	c.extents.cut(t, n, at, end)
	for _, x := range all {
		if x.Off += shift; x.Whole && x.Off == whole {
			whole = x.End()
		}
		c.extents.add(t, n, x)
	}
	c.unsynced.noteClone(t, n, src)
	filled := n.Filled
	n.Commit(&metapb.Commit{Size: end, Written: new(min(end-at, src.Size-src.Holes))})
	if n.Filled = filled; at <= filled.End {
		n.Filled.Last = 0
		n.ext.writes.cut(at)
		if whole < end || whole > filled.End {
			n.Filled.End = whole
		}
		if last := src.Filled.Last; of.From < last && last+shift <= whole {
			n.Filled.Last = last + shift
		}
	}
}

// unshare drops the extents of a stripe that a writer has copied, or of some bytes that it has written.
func (c *clones) unshare(t *Tx, id rfs.SessionID, op *metapb.Unshare) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	if n == nil || n.Object() != rfs.InodeID(op.GetObject()) || !c.grants.opens[n.Inode][id].writes() {
		return metapb.Refused(wire.StatusStale)
	}
	if n.Shared.Bytewise() != (len(op.GetOnly()) > 0) || slices.ContainsFunc(op.GetOnly(), func(x *metapb.Extent) bool {
		return x.GetOffset() < 0 || x.GetLength() <= 0 || x.GetLength() > attr.MaxFileSize-x.GetOffset()
	}) {
		return metapb.Refused(wire.StatusInvalid)
	}
	t.damage.settle(t, n)
	if size, was := n.Layout.StripeSize(), n.Shared; was.Bytewise() {
		for _, x := range op.GetOnly() {
			c.extents.cut(t, n, x.GetOffset(), x.GetOffset()+x.GetLength())
		}
		n.Shared.Version = was.Version + 1 // so the writer can tell that it has missed no other change
		c.extents.cluster.seeClock(op.GetClock())
	} else {
		c.extents.cut(t, n, int64(op.GetStripe())*size, (int64(op.GetStripe())+1)*size)
	}
	n.reaches(new(min(op.GetStripe(), nearStripes) + 1))
	n.written = true
	t.noteContent(n) // a diff need not wait for the writer's report
	t.putNode(n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}
