package state

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
)

// fallbacks keeps a file that a rename has replaced until the new one is durable. The name then has one of the two
// after a power cut, although the rename has not waited for the targets.
//
//	rename --> waiting --- the new file's slots have flushed ---> the old file goes
//	            |   ^
//	     a loss |   | the leader finds all bytes
//	            v   |
//	           doubted --- it does not -------------------------> the old file gets its name back
//
// A fallback counts as a ghost of the old file, which stays as if it were in the trash. The old file may have
// a fallback of its own. Look-ups of a doubted file wait for the verdict.
type fallbacks struct {
	names *names

	of      map[rfs.InodeID]*fallback // by the new file
	kept    map[rfs.InodeID]int       // counts them by the old file
	doubted map[rfs.InodeID]bool      // the new files of those that are doubted
	overdue atomic.Bool               // the leader has waited too long for verdicts; in memory only
}

type fallback struct {
	old, dir rfs.InodeID
	cookie   uint64 // of the name in dir
	index    uint64 // the Raft index since which it waits, or is doubted
	depth    uint64 // one more than that of the old file's fallback
	size     int64  // of the new file at the rename, or at its first report; later appends do not count
	oldSize  int64
	session  rfs.SessionID
	epoch    rfs.Epoch // of the map at the rename
	spread   replaced.Spread
	doubted  bool
	owed     bool // see replaced.Owed; the first report ends that
}

func (f *fallback) encode() []byte {
	e := codec.NewEncoder(86)
	for _, v := range [...]uint64{uint64(f.old), uint64(f.dir), f.cookie, f.index, f.depth} {
		e.U64(v)
	}
	e.I64(f.size)
	e.I64(f.oldSize)
	e.U32(uint32(f.session))
	e.U32(uint32(f.epoch))
	e.Layout(f.spread.Layout)
	e.U32(f.spread.Stripes)
	e.U8(codec.Bit(f.doubted) | codec.Bit(f.owed)<<1)
	return e
}

func decodeFallback(b []byte) (*fallback, error) {
	d := codec.NewDecoder(b)
	f := &fallback{
		old: rfs.InodeID(d.U64()), dir: rfs.InodeID(d.U64()), cookie: d.U64(), index: d.U64(), depth: d.U64(),
		size: d.I64(), oldSize: d.I64(), session: rfs.SessionID(d.U32()), epoch: rfs.Epoch(d.U32()),
		spread: replaced.Spread{Layout: d.Layout(), Stripes: d.U32()},
	}
	flags := d.U8()
	f.doubted, f.owed = flags&1 != 0, flags&2 != 0
	return f, d.End("fallback")
}

func (fb *fallbacks) load(r reader) error {
	fb.of, fb.kept, fb.doubted = map[rfs.InodeID]*fallback{}, map[rfs.InodeID]int{}, map[rfs.InodeID]bool{}
	return r.loadAll(loader{kFallback, func(k, v []byte) error {
		f, err := decodeFallback(v)
		fb.of[inoAt(k)] = f
		if fb.kept[f.old]++; f.doubted {
			fb.doubted[inoAt(k)] = true
		}
		return err
	}})
}

// put stores a fallback that waits, or is doubted, from now on.
func (fb *fallbacks) put(t *Tx, ino rfs.InodeID, f *fallback, doubted bool) {
	f.index, f.doubted, fb.of[ino] = t.index, doubted, f
	if delete(fb.doubted, ino); doubted {
		fb.doubted[ino], t.effects.Queued = true, true
	}
	t.set(keyOf(t.half, kFallback).ino(ino), f.encode())
}

// keep is called when n has taken the name of old. The caller stores old.
func (fb *fallbacks) keep(t *Tx, n, old *Inode, owed bool) {
	ns := fb.names
	if !n.IsRegular() || !old.IsRegular() || !ns.cluster.has(placement.Version9) {
		return
	}
	lost, unreported := ns.unsynced.hasLoss(n), n.Size == 0 && ns.grants.mayBeWritten(n.Inode)
	earlier := fb.of[n.Inode] // it is for the name that n has just left
	switch {
	case earlier == nil && !lost && !unreported && !ns.unsynced.awaitsFlush(n):
		return
	case earlier == nil:
	case earlier.old == old.Inode:
		fb.remove(t, n.Inode, old)
	default:
		fb.release(t, n.Inode)
	}
	f := &fallback{
		old: old.Inode, dir: n.ext.dir, cookie: n.ext.cookie, size: n.Size, oldSize: old.Size,
		session: t.session, epoch: ns.cluster.cmap.Epoch, spread: n.spread(), owed: owed && unreported,
	}
	if below := fb.of[old.Inode]; below != nil {
		f.depth = below.depth + 1
	}
	old.ext.ghosts++
	fb.kept[old.Inode]++
	fb.put(t, n.Inode, f, lost || earlier != nil && earlier.doubted)
}

// noteCommit completes the fallback of a file whose rename has overtaken its first report.
func (fb *fallbacks) noteCommit(t *Tx, n *Inode) {
	if f := fb.of[n.Inode]; f != nil && f.size == 0 && (n.Size > 0 || f.owed) {
		f.size, f.spread, f.owed = n.Size, n.spread(), false
		fb.put(t, n.Inode, f, f.doubted || fb.names.unsynced.hasLoss(n))
	}
}

// noteTruncation is noteCommit for a truncation. An emptied file is owed no bytes.
func (fb *fallbacks) noteTruncation(t *Tx, n *Inode) {
	if n.Size == 0 {
		fb.noteCommit(t, n)
	}
}

// noteRecovery is noteCommit for the size of a dead writer's file.
func (fb *fallbacks) noteRecovery(t *Tx, n *Inode) {
	if f := fb.of[n.Inode]; f != nil && f.owed && n.Size == 0 {
		fb.put(t, n.Inode, f, true)
		return
	}
	fb.noteCommit(t, n)
}

// awaitsSize reports whether the first report, or the recovery of a dead writer's size, is still to come.
func (fb *fallbacks) awaitsSize(ino rfs.InodeID) bool {
	return fb.of[ino].size == 0 && fb.names.grants.mayBeWritten(ino)
}

// remove ends the fallback of a file. The caller stores old, which may be nil.
func (fb *fallbacks) remove(t *Tx, ino rfs.InodeID, old *Inode) {
	f := fb.of[ino]
	if fb.kept[f.old]--; fb.kept[f.old] == 0 {
		delete(fb.kept, f.old)
	}
	delete(fb.of, ino)
	delete(fb.doubted, ino)
	t.del(keyOf(t.half, kFallback).ino(ino))
	if old != nil {
		old.ext.ghosts -= min(old.ext.ghosts, 1) // a repair may have reset the count
	}
}

// release ends the fallback of a file, and deletes the old file unless something else keeps it.
func (fb *fallbacks) release(t *Tx, ino rfs.InodeID) {
	old := t.readAnyNode(fb.of[ino].old)
	switch fb.remove(t, ino, old); {
	case old == nil:
	case old.ext.trashed && old.ext.ghosts == 0:
		fb.names.dropNode(t, old)
	default:
		t.putQuietly(old)
	}
}

// doubt marks the fallbacks in slots that have just lost writes. It leaves out those that come from a backup, because
// the targets have deleted their old files since.
func (fb *fallbacks) doubt(t *Tx, hit map[slotRef]bool) {
	if len(hit) == 0 {
		return
	}
	m := fb.names.cluster.cmap
	isHit := func(p *placement.Pool, s *placement.Slot) bool { return hit[slotRef{p.ID, s.ID}] }
	for _, ino := range slices.Sorted(maps.Keys(fb.of)) {
		if f := fb.of[ino]; m.Epoch < f.epoch+placement.EpochLeap && f.spread.Any(m, isHit) {
			fb.put(t, ino, f, true)
		}
	}
}

// flushed carries out a Flushed. It ignores what the leader says about a fallback that has changed since.
func (fb *fallbacks) flushed(t *Tx, op *metapb.Flushed) *metapb.Response {
	is := func(ino rfs.InodeID, doubted bool) bool {
		f := fb.of[ino]
		return f != nil && f.doubted == doubted && f.index <= op.GetIndex()
	}
	if op.GetAll() {
		fb.names.unsynced.setFlushed(t, op.GetIndex())
	}
	for _, ino := range op.GetDurable() {
		if is(rfs.InodeID(ino), false) && !fb.awaitsSize(rfs.InodeID(ino)) {
			fb.release(t, rfs.InodeID(ino))
		}
	}
	for _, x := range op.GetProbed() {
		ino := rfs.InodeID(x.GetInode())
		if is(ino, true) && fb.of[ino].owed && !fb.awaitsSize(ino) {
			n := t.readNode(ino) // another client may have given it a size, or cloned bytes into it
			x = &metapb.Probed{Inode: x.GetInode(), Damaged: true, Gone: n == nil || n.Size == 0}
		}
		switch {
		case !is(ino, true):
		case !x.GetDamaged():
			fb.put(t, ino, fb.of[ino], false) // bytes that were sent again need a flush, too
		default:
			if dir := fb.inTheWay(t, ino); dir != 0 {
				return &metapb.Response{Delegated: uint64(dir)} // the repeated command passes over what is done
			}
			fb.fallBack(t, x, op.GetIndex())
		}
	}
	return &metapb.Response{}
}

// inTheWay returns a delegation that must be recalled before a file falls back, or 0.
func (fb *fallbacks) inTheWay(t *Tx, ino rfs.InodeID) rfs.InodeID {
	g, f := fb.names.grants, fb.of[ino]
	held := g.inTheWay(t, 0, f.dir)
	for _, n := range [...]*Inode{t.readNode(ino), t.readNode(f.old)} {
		if n != nil && n.Nlink > 0 {
			held = cmp.Or(held, g.inTheWay(t, 0, n.CoveredBy()))
		}
	}
	return held
}

// fallBack gives the name of a damaged file back to the old one, unless the file has been written since index. If any
// bytes of it are left, some may have been synced, so it stays under another name. After a forfeit all of it may have
// been synced, so it keeps its name, and the old file gets the other one.
func (fb *fallbacks) fallBack(t *Tx, x *metapb.Probed, index uint64) {
	ns, ino := fb.names, rfs.InodeID(x.GetInode())
	f := fb.of[ino]
	n, old := t.readNode(ino), t.readAnyNode(f.old)
	d, _ := t.readDir(f.dir)
	at, named := f.entryOf(t, n)
	if !named || d == nil || old == nil {
		if fb.kept[ino] == 0 { // otherwise it may get its name back first
			fb.release(t, ino)
		}
		return
	}
	doubt, err := t.damage.assessor().doubtOf(t.reader, n)
	t.fail(err)
	name, moved, suffix, isGone := at.ent.name, n, "damaged", x.GetGone()
	if doubt != nil {
		moved, suffix, isGone = old, "old", false
	}
	aside := fmt.Appendf(nil, "%s.%s-%d", name[:min(len(name), rfs.MaxName-32)], suffix, uint64(moved.Inode))
	to := t.findEntry(d.Inode, aside)
	hasMoved := n.Place.Pack != 0 && n.Change > index // the probe may have asked for a pack that was rewritten
	if n.ext.content > index || hasMoved || ns.grants.mayBeWritten(ino) || !isGone && (to.ent.typ != 0 || to.isFull()) {
		return
	}
	fb.remove(t, ino, old)
	keepsAccount := home(old.Account) != home(d.Account) && t.inSnapshot(old) // by a hard link
	if old.Nlink++; old.Nlink == 1 && !keepsAccount {
		old.Parent, old.Account = d.Inode, d.Account
	} else {
		t.voidAbove(old)
		old.Parent = 0
	}
	old.Ctime, old.replaced, old.ext.trashed = t.now, false, false
	if moved == n {
		old.ext.writes.lost = true // a program that syncs the name means the new bytes
		t.putEntry(d.Inode, at, name, old)
		t.putNode(old)
		ns.streams.note(t, unix.IN_MOVED_TO, d, name, old)
	}
	if isGone {
		ns.dropLink(t, n)
		t.touchDir(d, 0)
		return
	}
	t.putEntry(d.Inode, to, aside, moved)
	t.putNode(moved)
	t.touchDir(d, 1)
	ns.streams.note(t, unix.IN_CREATE, d, aside, moved)
}

// entryOf returns the entry that n got by the rename, or by a later one in the same directory.
func (f *fallback) entryOf(t *Tx, n *Inode) (entryPos, bool) {
	if n == nil {
		return entryPos{}, false
	}
	for _, cookie := range [...]uint64{f.cookie, n.ext.cookie} {
		if v := t.read(t.entryKey(f.dir, cookie)); v != nil {
			x, err := decodeDirent(v)
			if t.fail(err); x.typ != 0 && x.inode == n.Inode {
				return entryPos{cookie: cookie, ent: x}, true
			}
		}
	}
	return entryPos{}, false
}

// isReturning reports whether members of a slot have come back, and the map does not say yet what they have lost.
func (fb *fallbacks) isReturning(p *placement.Pool, s *placement.Slot) bool {
	return !s.Syncing.IsEmpty() && !fb.names.cluster.cmap.CanSync(p, s)
}

// withholds reports whether look-ups of a file have to wait, because its name may be about to fall back. mu is held.
func (fb *fallbacks) withholds(ino rfs.InodeID) bool {
	f := fb.of[ino]
	return f != nil && !fb.overdue.Load() && (f.doubted || f.spread.Any(fb.names.cluster.cmap, fb.isReturning))
}

// withheldIn returns such a file in the answer to a look-up or listing, or 0. mu is held.
func (fb *fallbacks) withheldIn(q *metapb.Query, rep *metapb.Response) uint64 {
	if ino := rep.GetAttr().GetInode(); q.GetLookup() != nil && fb.withholds(rfs.InodeID(ino)) {
		return ino
	}
	for _, e := range rep.GetEntries() {
		if fb.withholds(rfs.InodeID(e.GetInode())) {
			return e.GetInode()
		}
	}
	return 0
}

// Fallbacks gives the leader's keeper access to the files that have replaced others, and are not durable yet. The
// result is a replaced.State, which is no part of the API.
func (s *Machine) Fallbacks() any { return replaced.State(&s.names.fallbacks) }

func (fb *fallbacks) SetOverdue(overdue bool) { fb.overdue.Store(overdue) }

func (fb *fallbacks) Unflushed() (u replaced.Unflushed) {
	ns := fb.names
	ns.cluster.mu.RLock()
	defer ns.cluster.mu.RUnlock()
	u.Files = make([]replaced.File, 0, len(fb.of))
	for ino, f := range fb.of {
		if !f.doubted && !fb.awaitsSize(ino) {
			u.Files, u.Bytes = append(u.Files, replaced.File{Inode: ino, Spread: f.spread}), u.Bytes+f.oldSize
		}
	}
	u.Index, u.Due = ns.cluster.index, len(u.Files) > 0 || ns.unsynced.newest > ns.unsynced.flushed
	return u
}

func (fb *fallbacks) Doubts() replaced.Doubts {
	c := fb.names.cluster
	c.mu.RLock()
	defer c.mu.RUnlock()
	d := replaced.Doubts{Index: c.index, Files: slices.SortedFunc(maps.Keys(fb.doubted), func(a, b rfs.InodeID) int {
		return cmp.Or(cmp.Compare(fb.of[b].depth, fb.of[a].depth), cmp.Compare(a, b))
	})}
	returning := func(p placement.Pool) bool {
		return replaced.Spread{Layout: p.Layout(0), Stripes: math.MaxUint32}.Any(c.cmap, fb.isReturning)
	}
	if len(d.Files) > 0 || len(fb.of) > 0 && slices.ContainsFunc(c.cmap.Pools, returning) {
		d.Withheld = losses(c.cmap) + 1
	}
	return d
}

func (fb *fallbacks) Content(ino rfs.InodeID) (c replaced.Content, err error) {
	ns, size := fb.names, int64(0)
	ns.cluster.mu.RLock()
	if f := fb.of[ino]; f != nil {
		size, c.Resends = f.size, ns.sessions.live[f.session] != nil
	}
	v := ns.cluster.view()
	ns.cluster.mu.RUnlock()
	defer v.Close()
	n, err := v.anyNode(ino)
	if n == nil || err != nil {
		return c, err
	}
	all, _, err := v.content(n, 0, size, math.MaxInt)
	covered := int64(0)
	for _, x := range all {
		if x.Whole {
			c.Extents, covered = append(c.Extents, x), covered+x.Len
		}
	}
	c.Layout, c.Last, c.All = n.Layout, n.Filled.Last, covered == n.Size
	return c, err
}
