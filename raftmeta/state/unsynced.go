package state

import (
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// unsynced knows which files may have lost writes, so that an fsync on any client can fail for them. The map alone
// cannot tell: after a power cut, Slot.Lost covers all earlier epochs. So three events get a Raft index:
//
//	a writer reports writes that it has not synced   writes.unsynced, in the inode
//	the leader has seen all targets flush            flushed
//	a slot's Lost changes                            a slotLoss, which reaches back to flushed
//
// A file has a loss if its index lies within a slotLoss of one of its slots. So neither a flush nor a loss visits
// any file. All this needs cluster version 9.
type unsynced struct {
	cluster *cluster

	flushed uint64                 // the writes that were reported up to this index are durable, or in a slotLoss
	losses  map[slotRef][]slotLoss // the oldest first
	newest  uint64                 // at least the index of the last report; in memory only
}

type slotRef struct {
	pool rfs.PoolID
	slot rfs.SlotID
}

// A slotLoss says that a slot may have lost the writes that were reported after one Raft index, and up to another.
type slotLoss struct {
	after, upTo uint64
	epoch       rfs.Epoch // of the first map that says so
}

// keptLosses bounds the losses of a slot. Beyond it the two oldest become one, which also covers the time between.
const keptLosses = 16

// writes is what an inode records about the reports of its writers.
type writes struct {
	unsynced uint64 // the index of the last report of unsynced writes, or 0
	lost     bool   // the writes of an earlier report may be lost, and no fsync has said so
	reported uint64 // the index at which an fsync last said so

	// A client may send lost writes again only if nobody else has changed the file since. The clocks are readings of
	// counters.Clock, which is above the tags of all reported writes.
	writer      rfs.SessionID // who made the last change; 0 for a truncation or a dead writer
	last, other uint64        // the clocks at that change, and at the last one that writer did not make

	// floor is a size at which the file was durable. A file that has lost an append ends where the targets' bytes end,
	// but not below floor: targets drop a stripe's last zeros in a fold or a rebuild, even if they were synced.
	floor uint64
}

// writesVersion is the first byte of a stored inode that has writes.
const writesVersion = 3

func (w *writes) encode(e *codec.Encoder) {
	numbers, flags := [...]uint64{w.unsynced, w.reported, uint64(w.writer), w.last, w.other, w.floor}, codec.Bit(w.lost)<<7
	for i, v := range numbers {
		flags |= codec.Bit(v != 0) << i
	}
	if flags != 0 {
		*e = append(*e, writesVersion, flags)
	}
	for _, v := range numbers {
		if v != 0 {
			e.U64(v)
		}
	}
}

// decode reads what follows writesVersion.
func (w *writes) decode(d *codec.Decoder) {
	flags := d.U8()
	d.Check(flags != 0 && flags&0x40 == 0)
	var v [6]uint64
	for i := range v {
		if flags>>i&1 != 0 {
			v[i] = d.U64()
		}
	}
	*w = writes{v[0], flags>>7 != 0, v[1], rfs.SessionID(v[2]), v[3], v[4], v[5]}
}

// forgetLoss is called when a loss has been reported, or the file has been emptied.
func (w *writes) forgetLoss() { w.unsynced, w.lost, w.reported = 0, false, 0 }

// cut is called when the bytes from off on have been truncated or replaced.
func (w *writes) cut(off int64) { w.floor = min(w.floor, uint64(off)) }

// outdatedFor returns the clock of the last change that a session did not make.
func (w *writes) outdatedFor(id rfs.SessionID) uint64 {
	if id == w.writer {
		return w.other
	}
	return w.last
}

func (n *Inode) spread() replaced.Spread {
	const all = 1<<32 - 1
	switch {
	case n.Place.Pack != 0:
		return replaced.Spread{Layout: n.Place.Layout(n.Layout), Stripes: 1}
	case n.Shared.Bytes > 0:
		return replaced.Spread{Layout: n.Layout, Stripes: all}
	}
	return replaced.Spread{Layout: n.Layout, Stripes: uint32(min((n.Size-1)/n.Layout.StripeSize()+1, all))}
}

func (u *unsynced) load(r reader) error {
	u.flushed, u.losses, u.newest = 0, map[slotRef][]slotLoss{}, 0
	if u.cluster.has(placement.Version9) && len(u.cluster.cmap.Pools) > 0 {
		u.newest = u.cluster.index
	}
	return r.loadAll(loader{kUnsynced, func(k, v []byte) error {
		d := codec.NewDecoder(v)
		if len(k) < 8 {
			u.flushed = d.U64()
			return d.End("flushed index")
		}
		at := slotRef{rfs.PoolID(binary.BigEndian.Uint32(k)), rfs.SlotID(binary.BigEndian.Uint32(k[4:]))}
		for d.More() && d.OK() {
			u.losses[at] = append(u.losses[at], slotLoss{d.U64(), d.U64(), rfs.Epoch(d.U64())})
		}
		return d.End("losses of a slot")
	}})
}

// followMap records the losses that the map has gained since old, and returns their slots.
func (u *unsynced) followMap(t *Tx, old *placement.Map) map[slotRef]bool {
	if !old.Has(placement.Version9) {
		return nil
	}
	hit := map[slotRef]bool{}
	for _, was := range old.Pools {
		p := u.cluster.cmap.Pool(was.ID)
		for i := 0; p != nil && i < min(len(p.Slots), len(was.Slots)); i++ {
			if at := (slotRef{p.ID, p.Slots[i].ID}); p.Slots[i].Lost != was.Slots[i].Lost {
				u.addLoss(t, at)
				hit[at] = true
			}
		}
	}
	return hit
}

func (u *unsynced) addLoss(t *Tx, at slotRef) {
	all := slices.DeleteFunc(u.losses[at], func(l slotLoss) bool { return l.after == u.flushed })
	if all = append(all, slotLoss{u.flushed, t.index, u.cluster.cmap.Epoch}); len(all) > keptLosses {
		all[1].after = all[0].after
		all = all[1:]
	}
	u.losses[at] = all
	t.damage.suspect(t)
	var numbers []uint64
	for _, l := range all {
		numbers = append(numbers, l.after, l.upTo, uint64(l.epoch))
	}
	t.set(keyOf(t.half, kUnsynced).u32(uint32(at.pool)).u32(uint32(at.slot)), encodeNumbers(numbers...))
}

func (u *unsynced) setFlushed(t *Tx, index uint64) {
	u.flushed = max(u.flushed, index)
	t.set(keyOf(t.half, kUnsynced), encodeNumbers(u.flushed))
}

// anyLoss reports whether f holds for a loss in one of a file's slots.
func (u *unsynced) anyLoss(n *Inode, f func(slotLoss) bool) bool {
	return len(u.losses) > 0 && n.spread().Any(u.cluster.cmap, func(p *placement.Pool, s *placement.Slot) bool {
		return slices.ContainsFunc(u.losses[slotRef{p.ID, s.ID}], f)
	})
}

// hasLoss reports whether a file may have lost writes for which no fsync has failed.
func (u *unsynced) hasLoss(n *Inode) bool {
	at := n.ext.writes.unsynced
	return n.ext.writes.lost || at != 0 && u.anyLoss(n, func(l slotLoss) bool { return l.after < at && at <= l.upTo })
}

// lostSince reports whether a file may have lost writes of which the service has learned after a Raft index.
func (u *unsynced) lostSince(n *Inode, index uint64) bool {
	w := &n.ext.writes
	hits := func(l slotLoss) bool { return l.upTo > index && l.after < w.unsynced && w.unsynced <= l.upTo }
	return w.unsynced != 0 && (w.reported > index || w.lost && w.unsynced > index || u.anyLoss(n, hits))
}

// awaitsFlush reports whether the targets may not have flushed the reported writes of a file.
func (u *unsynced) awaitsFlush(n *Inode) bool { return n.ext.writes.unsynced > u.flushed }

// noteCommit records a writer's report, which has been applied to n. The caller stores n.
func (u *unsynced) noteCommit(t *Tx, n *Inode, op *metapb.Commit) {
	if n.ext.writes.cut(n.Size); op.GetMtime() != 0 && n.Filled.Last < n.Filled.End && u.cluster.has(placement.Version9) {
		u.newest = t.index // raiseFloor needs a flush
	}
	if n.Place.Pack == 0 && (op.GetMtime() != 0 || op.GetClock() != 0 || op.Written == nil) {
		u.noteChange(n, t.session)
	}
	if since := rfs.Epoch(op.GetUnsynced()); since != 0 {
		u.mark(t, n, u.anyLoss(n, func(l slotLoss) bool { return l.epoch > since }))
	}
}

// raiseFloor is called before a writer's report is applied to n. That writer has checked the file's end. Only the
// leader's flush counts as proof, because the report of an fsync does not wait for its SYNCs.
func (u *unsynced) raiseFloor(n *Inode, op *metapb.Commit) {
	f := &n.Filled
	mayEndWithZeros := op.GetMtime() != 0 && min(f.Last, op.GetRun().GetLast()) < f.End
	if mayEndWithZeros && u.flushed > 0 && n.ext.content <= u.flushed && f.Unsure == 0 && !u.awaitsFlush(n) && !u.hasLoss(n) {
		n.ext.writes.floor = uint64(f.End)
	}
}

// noteDeadWriter stands in for the first report of a file, which the dead writer's program may have closed. Its writes
// came after the inode's last change. A file with bytes is left alone, since writes in place are synced without
// a report. The caller stores n.
func (u *unsynced) noteDeadWriter(t *Tx, n *Inode) {
	if n.Size == 0 && u.cluster.has(placement.Version9) {
		u.mark(t, n, u.anyLoss(n, func(l slotLoss) bool { return l.upTo > n.Change }))
	}
}

// noteClone passes the unsynced writes of src on to n, which now shares bytes of it. The caller stores n.
func (u *unsynced) noteClone(t *Tx, n, src *Inode) {
	if u.awaitsFlush(src) {
		u.mark(t, n, false)
	}
}

func (u *unsynced) mark(t *Tx, n *Inode, lost bool) {
	if lost {
		t.damage.suspect(t)
	}
	n.ext.writes.lost = lost || u.hasLoss(n)
	n.ext.writes.unsynced, u.newest = t.index, t.index
}

// noteChange records who has changed the bytes of a file. The caller stores n.
func (u *unsynced) noteChange(n *Inode, by rfs.SessionID) {
	if w := &n.ext.writes; u.cluster.has(placement.Version9) {
		w.other = w.outdatedFor(by)
		w.writer, w.last = by, u.cluster.counters.Clock
	}
}

// noteLoss carries out a NoteLoss. The report of a loss raises Attr.Change, by which a client tells whether it has
// opened the file before.
func (u *unsynced) noteLoss(t *Tx, op *metapb.NoteLoss) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil || !n.IsRegular():
		return metapb.Refused(wire.StatusStale)
	case op.GetResend() != 0: // a later truncation gets a higher tag
		u.cluster.seeClock(op.GetResend())
	case op.GetOwn() || u.hasLoss(n):
		n.ext.writes.forgetLoss()
		n.ext.writes.reported = t.index
		u.mark(t, n, false) // the writes since the loss are still unsynced
		t.putNode(n)
	}
	return u.answer(t.session, n)
}

// getLoss answers a GetLoss.
func (u *unsynced) getLoss(id rfs.SessionID, op *metapb.GetLoss) (*metapb.Response, error) {
	n, err := u.cluster.node(rfs.InodeID(op.GetInode()))
	if n == nil || !n.IsRegular() || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	u.cluster.mu.RLock()
	defer u.cluster.mu.RUnlock()
	return u.answer(id, n), nil
}

func (u *unsynced) answer(id rfs.SessionID, n *Inode) *metapb.Response {
	w := &n.ext.writes
	return &metapb.Response{Loss: &metapb.Loss{
		Unreported: u.hasLoss(n), Reported: w.reported, Outdated: w.outdatedFor(id),
		MapEpoch: uint32(u.cluster.cmap.Epoch), Floor: int64(w.floor),
	}}
}
