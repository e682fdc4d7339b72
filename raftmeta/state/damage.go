package state

import (
	"math"
	"slices"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// damage knows which files have lost bytes. A file can be damaged in two ways:
//
//	doubt   A slot was forfeited after the bytes were written. Reads of them fail (doubt.go).
//	mark    A reader, fsck, the scrub or a probe after a power cut has found bytes that cannot be read.
//
// Both are a part of the inode, so they follow it into the trash and into snapshots, and end with it. The alarm comes
// from a count of such files. A new mark raises the count at once, and the leader's census corrects it (census.go).
// A cluster that has lost nothing stores nothing. All this needs cluster version 9.
type damage struct {
	cluster  *cluster
	catalog  *catalog
	unsynced *unsynced

	toll    toll
	forfeit lastForfeit
}

// A toll is what a Raft group stores about all its damaged files.
type toll struct {
	forfeit, probed, lost, unsynced, doubtful, marked uint64 // as in metapb.Census

	changed   uint64 // the Raft index of the last mark or acceptance, which an earlier census lacks
	suspected uint64 // the index at which files may last have lost unsynced writes
	// The admin has accepted the marks up to a Raft index, and the forfeits up to an epoch.
	acceptedMarks, acceptedForfeits uint64
}

func (y *toll) fields() []*uint64 {
	return []*uint64{
		&y.forfeit, &y.probed, &y.lost, &y.unsynced, &y.doubtful, &y.marked,
		&y.changed, &y.suspected, &y.acceptedMarks, &y.acceptedForfeits,
	}
}

func (r reader) toll() (y toll, err error) {
	v, err := r.get(keyOf(r.half, kDamage))
	if v == nil || err != nil {
		return y, err
	}
	d := codec.NewDecoder(v)
	for _, p := range y.fields() {
		*p = d.U64()
	}
	return y, d.End("toll of damaged files")
}

func (dm *damage) load(r reader) (err error) {
	dm.toll, err = r.toll()
	return err
}

func (dm *damage) put(t *Tx) {
	e := codec.NewEncoder(80)
	for _, p := range dm.toll.fields() {
		e.U64(*p)
	}
	t.set(keyOf(t.half, kDamage), e)
}

// harm is what an inode records about its damage. It is never changed in place, and nil stands for the zero value.
type harm struct {
	doubt
	mark
	salvaged bool // the owner knows that bytes are absent
}

type mark struct {
	cause    metapb.Damage_Cause
	from, to int64
	index    uint64 // the Raft index at which it raised the alarm; 0: it raises none
}

// harmVersion is the first byte of a stored inode that has a harm.
const harmVersion = 4

func (h *harm) encode(e *codec.Encoder) {
	if h == nil {
		return
	}
	*e = append(*e, harmVersion, uint8(h.cause)|codec.Bit(h.salvaged)<<7)
	e.U32(uint32(h.since))
	e.U32(uint32(h.seen))
	e.I64(h.end)
	if h.cause != metapb.Damage_NONE {
		e.I64(h.from)
		e.I64(h.to)
		e.U64(h.index)
	}
}

// decodeHarm reads what follows harmVersion.
func decodeHarm(d *codec.Decoder) *harm {
	flags := d.U8()
	h := &harm{doubt: doubt{rfs.Epoch(d.U32()), rfs.Epoch(d.U32()), d.I64()}, salvaged: flags>>7 != 0}
	if cause := metapb.Damage_Cause(flags & 0x7f); cause != metapb.Damage_NONE {
		h.mark = mark{cause, d.I64(), d.I64(), d.U64()}
	}
	return h
}

func (n *Inode) harm() harm {
	if n.ext.harm == nil {
		return harm{}
	}
	return *n.ext.harm
}

func (n *Inode) setHarm(h harm) {
	if n.ext.harm = nil; h != (harm{}) {
		n.ext.harm = new(h)
	}
}

// truncated ends the damage behind the new size of a file. The caller stores n.
func (dm *damage) truncated(t *Tx, n *Inode) {
	dm.settle(t, n)
	h := n.harm()
	if h.end, h.salvaged = min(h.end, n.Size), h.salvaged && n.Size > 0; n.Size <= h.from {
		h.mark = mark{}
	}
	n.setHarm(h)
}

// suspect makes the leader probe the files that may have lost unsynced writes.
func (dm *damage) suspect(t *Tx) {
	if dm.toll.suspected != t.index {
		dm.toll.suspected = t.index
		dm.put(t)
	}
}

// isDamaged reports whether a file has a mark or a doubt.
func (dm *damage) isDamaged(t *Tx, r reader, n *Inode) bool {
	x, err := dm.assessor().damageOf(r, n)
	t.fail(err)
	return x != nil
}

// has is isDamaged for a query about a live file.
func (dm *damage) has(ino uint64) (bool, error) {
	a := dm.assessorNow()
	if a.isCertain() && a.toll.marked == 0 {
		return false, nil
	}
	v := dm.cluster.View()
	defer v.Close()
	r, n, err := v.file(ino, nil)
	if n == nil || err != nil {
		return false, err
	}
	x, err := a.damageOf(r, n)
	return x != nil, err
}

// mayBeDamaged also holds for a file that the census has yet to probe. Such a file cannot be cloned, since the clone
// would pass for intact.
func (dm *damage) mayBeDamaged(t *Tx, r reader, n *Inode) bool {
	return dm.isDamaged(t, r, n) || dm.toll.suspected > dm.toll.probed && dm.unsynced.lostSince(n, dm.toll.probed)
}

// distrustHash voids the hashes that may stem from lost bytes of a file.
func (t *Tx) distrustHash(ino rfs.InodeID) {
	if live := t.readAnyNode(ino); live != nil {
		t.voidHash(ino)
		t.voidAbove(live)
	}
}

// file returns a regular file, also of a snapshot or the trash, and a reader for its extents. n is nil if there is
// none. m comes from momentOf.
func (r reader) file(id uint64, m *moment) (_ reader, n *Inode, err error) {
	tag, ino := attr.SnapshotOf(rfs.InodeID(id))
	if tag != 0 && m == nil {
		return r, nil, nil
	} else if tag != 0 {
		r = r.at(m)
	}
	if n, err = r.anyNode(ino); n == nil || !n.IsRegular() {
		return r, nil, err
	}
	return r, n, err
}

// momentOf returns the snapshot of a tagged inode number, or nil. mu is held.
func (dm *damage) momentOf(id uint64) *moment {
	tag, _ := attr.SnapshotOf(rfs.InodeID(id))
	return dm.catalog.momentOf(tag)
}

// putHarm stores a file where r has found it. It saves no version: snapshots that see the inode have the same bytes.
func (t *Tx) putHarm(r reader, n *Inode, h harm) {
	if n.setHarm(h); r.moment != nil {
		subject := keyOf(t.half, kInode).ino(n.Inode)[1:]
		kept, err := t.firstVersion(*r.moment, subject)
		if t.fail(err); kept.index > 0 {
			t.putVersion(moment{r.moment.account, kept.index}, subject, append([]byte{1}, n.encode()...))
			return
		}
	}
	t.putQuietly(n)
}

// note carries out a NoteDamage. A client may only give the causes that the leader checks again.
func (dm *damage) note(t *Tx, x *metapb.Damage) *metapb.Response {
	if x.GetCause() != metapb.Damage_ABSENT && x.GetCause() != metapb.Damage_CORRUPT {
		return metapb.Refused(wire.StatusInvalid)
	}
	dm.mark(t, x)
	return &metapb.Response{}
}

// judge carries out a JudgeDamage.
func (dm *damage) judge(t *Tx, op *metapb.JudgeDamage) *metapb.Response {
	y := &dm.toll
	if c := op.GetCensus(); c.GetIndex() >= max(y.changed, 1) {
		y.forfeit, y.lost, y.unsynced = uint64(c.GetForfeit()), c.GetLost(), c.GetUnsynced()
		y.doubtful, y.marked = c.GetDoubtful(), c.GetMarked()
	}
	y.probed = max(y.probed, op.GetCensus().GetProbed())
	for _, x := range op.GetMended() {
		dm.unmark(t, x)
	}
	for _, x := range op.GetFound() {
		dm.mark(t, x)
	}
	if op.GetAccept() {
		y.acceptedMarks, y.acceptedForfeits = t.index, uint64(dm.assessor().forfeit)
		y.lost, y.unsynced, y.changed = 0, 0, t.index
	}
	dm.put(t)
	return &metapb.Response{}
}

// mark adds a damage to the mark of its file.
func (dm *damage) mark(t *Tx, x *metapb.Damage) {
	r, n, err := t.file(x.GetInode(), dm.momentOf(x.GetInode()))
	if t.fail(err); n == nil || x.GetFrom() < 0 || x.GetFrom() >= min(x.GetTo(), n.Size) {
		return
	}
	h, y := n.harm(), &dm.toll
	m := mark{dm.causeOf(t, r, n, x), x.GetFrom(), min(x.GetTo(), n.Size), t.index}
	if m.cause == metapb.Damage_NONE {
		return
	}
	was, err := dm.assessor().damageOf(r, n)
	t.fail(err)
	if h.cause == metapb.Damage_NONE {
		y.marked++
	} else {
		m.cause, m.from, m.to = max(m.cause, h.cause), min(m.from, h.from), max(m.to, h.to)
	}
	// Absent bytes are no news in a file whose damage is known, but bad ones are.
	stripe, isKnown := n.Layout.StripeSize(), h.salvaged || was.GetAccepted()
	isElsewhere := x.GetFrom()/stripe > (h.to-1)/stripe || (x.GetTo()-1)/stripe < h.from/stripe
	isNews := x.GetCause() == metapb.Damage_CORRUPT && isElsewhere
	if m.cause == h.cause && !isNews || isKnown && m.cause != metapb.Damage_CORRUPT {
		m.index = h.index
	}
	if m == h.mark {
		return
	}
	h.mark, y.changed = m, t.index
	t.distrustHash(n.Inode)
	t.putHarm(r, n, h)
	is, err := dm.assessor().damageOf(r, n)
	if t.fail(err); n.Nlink > 0 && y.counterOf(is) != nil && y.counterOf(is) != y.counterOf(was) {
		*y.counterOf(is)++
	}
	dm.put(t)
}

// counterOf returns the counter of the alarm that a damage raises, or nil.
func (y *toll) counterOf(x *metapb.Damage) *uint64 {
	switch {
	case x == nil || x.GetAccepted():
		return nil
	case x.GetCause() == metapb.Damage_UNSYNCED:
		return &y.unsynced
	}
	return &y.lost
}

// causeOf returns the cause under which a damage is recorded, or NONE if the absent bytes may be a hole.
func (dm *damage) causeOf(t *Tx, r reader, n *Inode, x *metapb.Damage) metapb.Damage_Cause {
	switch x.GetCause() {
	case metapb.Damage_UNSYNCED, metapb.Damage_CORRUPT:
		return x.GetCause()
	case metapb.Damage_ABSENT:
		all, upTo, err := r.content(n, x.GetFrom(), x.GetTo(), cloneStep)
		if t.fail(err); upTo == x.GetTo() && !slices.ContainsFunc(all, func(x attr.Extent) bool { return x.Whole }) {
			return metapb.Damage_NONE
		}
	case metapb.Damage_CHECKED:
	default:
		return metapb.Damage_NONE
	}
	if dm.unsynced.lostSince(n, 0) {
		return metapb.Damage_UNSYNCED
	}
	return x.GetCause()
}

// unmark ends a mark, unless it has changed since it was listed.
func (dm *damage) unmark(t *Tx, x *metapb.Damage) {
	r, n, err := t.file(x.GetInode(), dm.momentOf(x.GetInode()))
	if t.fail(err); n == nil {
		return
	}
	if h := n.harm(); h.cause == x.GetCause() && h.from == x.GetFrom() && h.to == x.GetTo() {
		h.mark = mark{}
		t.putHarm(r, n, h)
	}
}

// salvage carries out a Salvage. It ends the doubt and the alarm. A mark stays, since its bytes still cannot be read.
// It is the only command that a snapshot takes, and changes none of its bytes.
func (dm *damage) salvage(t *Tx, cmd *metapb.SubtreeCommand) *metapb.Response {
	v := visitor{t.reader, permit.FromPB(cmd.GetCaller())}
	tag, ino := attr.SnapshotOf(rfs.InodeID(cmd.GetDir()))
	if tag != 0 {
		if v.reader = t.at(dm.catalog.momentOf(tag)); v.moment == nil {
			return metapb.Refused(wire.StatusStale)
		}
	}
	dir, no, err := v.dir(ino)
	if t.fail(err); dir == nil {
		return no
	} else if !v.may(dir, permit.Search) {
		return metapb.Refused(wire.StatusAccess)
	}
	at, err := v.find(ino, cmd.GetSalvage().GetName())
	t.fail(err)
	n, err := v.node(at.ent.inode)
	t.fail(err)
	switch {
	case n == nil:
		return metapb.Refused(wire.StatusNotFound)
	case !n.IsRegular():
		return metapb.Refuse(wire.StatusInvalid, "it is no regular file")
	case !v.ActsAsOwner(&n.Attr):
		return metapb.Refuse(wire.StatusPermission, "only the owner of the file, or an admin, salvages it")
	case dm.isDamaged(t, v.reader, n):
		h, last := n.harm(), dm.assessor().forfeit
		h.doubt, h.index, h.salvaged = doubt{since: last, seen: last}, 0, true
		t.distrustHash(n.Inode)
		isTorn := n.Filled.Doubt
		if isTorn { // the file would now end at its first lost stripe
			n.Filled.DropUnsure()
		}
		if t.putHarm(v.reader, n, h); isTorn && v.moment == nil {
			t.putNode(n)
		}
	}
	return &metapb.Response{}
}

// damageOf returns the damage of a file, or nil. Of a mark and a doubt it takes the one that raises the greater alarm.
func (a assessor) damageOf(r reader, n *Inode) (*metapb.Damage, error) {
	marked := a.markOf(n)
	doubted, err := a.doubtOf(r, n)
	return worse(marked, doubted), err
}

func worse(a, b *metapb.Damage) *metapb.Damage {
	if a != nil && b != nil && a.GetAccepted() != b.GetAccepted() {
		if a.GetAccepted() {
			return b
		}
	} else if b.GetCause() > a.GetCause() {
		return b
	}
	return a
}

func (a assessor) markOf(n *Inode) *metapb.Damage {
	h := n.harm()
	if h.cause == metapb.Damage_NONE {
		return nil
	}
	accepted := h.index <= a.toll.acceptedMarks
	return &metapb.Damage{Inode: uint64(n.Inode), Cause: h.cause, From: h.from, To: h.to, Accepted: accepted}
}

func (a assessor) doubtOf(r reader, n *Inode) (*metapb.Damage, error) {
	first, err := a.firstDoubt(r, n, 0, 0)
	if first == math.MaxInt64 || err != nil {
		return nil, err
	}
	fresh, err := a.firstDoubt(r, n, first, rfs.Epoch(a.toll.acceptedForfeits))
	return &metapb.Damage{
		Inode: uint64(n.Inode), Cause: metapb.Damage_DOUBTFUL, From: first, To: n.Size, Accepted: fresh == math.MaxInt64,
	}, err
}
