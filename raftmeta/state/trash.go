package state

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// trash owns the removed names that can still be restored. Such a name is a ghost. It stays in its directory even if
// the directory is moved or removed. So the ghosts of a removed tree form a tree:
//
//	run/  ---- ghost "out" ----> out/ (trashed) ---- ghost "a" ----> a (trashed)
//	                                            \--- ghost "b" ----> b, which has another name
//
// An inode counts its ghosts. Once it has no names and no openers, it is trashed: no query finds it and no quota
// counts it, but it keeps its bytes. It is deleted with its last ghost (undelete.go).
//
// A ghost belongs to the nearest account around it that has a trash. Each trash lists its ghosts by their age.
//
// Since version 7, each ghost can be reached by a path. A removed directory that has ghosts leaves a ghost itself,
// even if no trash covers it. That ghost outlasts the ones inside it, and joins their trash if necessary. The ghosts
// in the space of a job are deleted with the space (jobs.go). keptborders.go has the trash across Raft groups.
type trash struct {
	*store
	cluster *cluster
	lineage *lineage
	catalog *catalog

	bins    map[rfs.InodeID]*metapb.Trash // by account
	moved   map[rfs.InodeID]rfs.InodeID   // maps the origin of each moved bin to its present account
	next    uint64                        // number of the next ghost
	changed map[rfs.InodeID]struct{}      // bins that the batch has changed
	clock   clock
}

// A ghost is a removed name.
type ghost struct {
	ghostKey
	inode, account rfs.InodeID
	time, bytes    int64
	removal
	settings []byte // of a directory: an encoded metapb.DirSettings
	name     []byte
}

// A removal says how a name was removed.
type removal struct {
	purged  bool
	own     bool // as in metapb.Unlink
	process uint32
}

// Flags of a ghost.
const (
	ghostPurged = 1 << iota
	ghostOwn
	ghostHasProcess
	ghostHasSettings
)

type ghostKey struct {
	dir          rfs.InodeID // the directory's origin (Inode.origin)
	hash, number uint64
}

func (g ghostKey) key(half byte) key {
	return keyOf(half, kGhost).ino(g.dir).u64(g.hash).u64(^g.number)
}

// ghostKeyAt is the inverse of key, without half and kind.
func ghostKeyAt(k []byte) ghostKey {
	return ghostKey{inoAt(k), binary.BigEndian.Uint64(k[8:]), ^binary.BigEndian.Uint64(k[16:])}
}

func (g *ghost) encode() []byte {
	e := codec.NewEncoder(38 + len(g.name))
	e.U8(codec.Bit(g.purged)*ghostPurged | codec.Bit(g.own)*ghostOwn |
		codec.Bit(g.process != 0)*ghostHasProcess | codec.Bit(len(g.settings) > 0)*ghostHasSettings)
	for _, v := range [...]int64{int64(g.inode), int64(g.account), g.time, g.bytes} {
		e.I64(v)
	}
	if g.process != 0 {
		e.U32(g.process)
	}
	if len(g.settings) > 0 {
		e.U32(uint32(len(g.settings)))
	}
	return append(append(e, g.settings...), g.name...)
}

func decodeGhost(k ghostKey, v []byte) (ghost, error) {
	d := codec.NewDecoder(v)
	flags := d.U8()
	g := ghost{ghostKey: k, inode: rfs.InodeID(d.U64()), account: rfs.InodeID(d.U64()), time: d.I64(), bytes: d.I64()}
	g.purged, g.own = flags&ghostPurged != 0, flags&ghostOwn != 0
	if flags&ghostHasProcess != 0 {
		g.process = d.U32()
	}
	size := 0
	if flags&ghostHasSettings != 0 {
		size = int(d.U32())
	}
	rest := d.Rest()
	if d.Check(size <= len(rest)); d.OK() {
		g.settings, g.name = rest[:size], rest[size:]
	}
	return g, d.End("removed name")
}

func (tr *trash) load(r reader) (err error) {
	tr.bins, tr.next, tr.changed = map[rfs.InodeID]*metapb.Trash{}, 1, map[rfs.InodeID]struct{}{}
	tr.moved = map[rfs.InodeID]rfs.InodeID{}
	if tr.clock, err = r.clock(); err != nil {
		return err
	}
	return r.loadAll(loader{kBin, func(k, v []byte) error {
		bin := new(metapb.Trash)
		err := decodeMessage(v, bin)
		if tr.bins[inoAt(k)] = bin; bin.GetOrigin() != 0 {
			tr.moved[originOf(bin)] = inoAt(k)
		}
		return err
	}}, loader{kNextGhost, func(_, v []byte) error {
		d := codec.NewDecoder(v)
		tr.next = d.U64()
		return d.End("number of the next removed name")
	}})
}

// flush stores the bins that the batch has changed.
func (tr *trash) flush(t *Tx) {
	tr.dropEnded()
	for account := range tr.changed {
		if bin := tr.bins[account]; bin == nil {
			t.del(keyOf(t.half, kBin).ino(account))
		} else {
			t.setMessage(keyOf(t.half, kBin).ino(account), bin)
		}
		t.set(keyOf(t.half, kNextGhost), encodeNumbers(tr.next))
	}
	clear(tr.changed)
}

func (tr *trash) dropEnded() {
	for account := range tr.changed {
		if bin := tr.bins[account]; bin != nil && hasEnded(bin) {
			delete(tr.bins, account)
			delete(tr.moved, originOf(bin))
		}
	}
}

// hasEnded reports whether a bin does not exist, or will be deleted by the next flush.
func hasEnded(bin *metapb.Trash) bool { return bin == nil || bin.GetOff() && bin.GetFiles() == 0 }

// originOf returns the account number that is stored in a bin's ghosts. It stays the same when the bin moves.
func originOf(bin *metapb.Trash) rfs.InodeID {
	return rfs.InodeID(cmp.Or(bin.GetOrigin(), bin.GetAccount()))
}

func (tr *trash) binOf(g *ghost) *metapb.Trash {
	return tr.bins[cmp.Or(tr.moved[g.account], g.account)]
}

// move gives the bin of a removed directory, with all its ghosts, to a directory that has none.
func (tr *trash) move(t *Tx, from, to rfs.InodeID) {
	bin := tr.bins[from]
	if hasEnded(bin) || !hasEnded(tr.bins[to]) {
		return
	}
	bin.Origin, bin.Account = uint64(originOf(bin)), uint64(to)
	delete(tr.bins, from)
	tr.bins[to], tr.moved[originOf(bin)] = bin, to
	tr.changed[from], tr.changed[to], t.effects.Queued = struct{}{}, struct{}{}, true
	t.noteWay(to)
}

// set sets how long the trash of an account keeps names. With 0 it accepts no new names, and keeps the existing ones
// for the old time.
func (tr *trash) set(t *Tx, account rfs.InodeID, keep int64) {
	bin := tr.bins[account]
	if hasEnded(bin) { // as if flush had come between the commands
		bin = &metapb.Trash{Account: uint64(account)}
		tr.bins[account] = bin
	}
	if bin.Off = keep == 0; keep > 0 {
		bin.Keep = keep
	}
	t.noteWay(account)
	tr.changed[account], t.effects.Queued = struct{}{}, true
}

// dropIdle ends the empty bins whose directories are gone.
func (tr *trash) dropIdle(t *Tx) {
	for account, bin := range tr.bins {
		if bin.GetFiles() == 0 && account != attr.StockAccount && t.readNode(account) == nil {
			tr.set(t, account, 0)
		}
	}
}

// around returns the trash that gets the names removed from a directory, or nil. It ignores the trash of the account
// except. For a trash above a top it returns only the settings.
func (tr *trash) around(t *Tx, dir, except rfs.InodeID) *metapb.Trash {
	if len(tr.bins) == 0 && tr.cluster.groups.self == nil {
		return nil
	}
	for at := tr.lineage.pathOf(t, dir); at != nil; at = at.up {
		if bin := tr.bins[at.dir]; bin != nil && !bin.GetOff() && at.dir != except {
			return bin
		}
		for _, bin := range at.from.GetTrashes() {
			if !bin.GetOff() && bin.GetAccount() != uint64(except) {
				return bin
			}
		}
	}
	return nil
}

// keepName makes a ghost of a name that n is about to lose, if a trash covers it. The caller stores n.
func (tr *trash) keepName(t *Tx, dir *Inode, name []byte, n *Inode, how removal) {
	bin := tr.binFor(t, dir, n)
	if bin == nil {
		return
	}
	g := ghost{ghostKey: ghostKey{dir: dir.origin(), hash: cookieOf(name)}, removal: how, name: name}
	if n.IsDir() && tr.cluster.has(placement.Version7) {
		g.settings = tr.settingsOf(t, n)
	}
	tr.add(t, bin, g, n)
}

// binFor returns the trash that gets a name of n in dir, or nil.
func (tr *trash) binFor(t *Tx, dir, n *Inode) *metapb.Trash {
	bin := tr.bins[n.Inode] // a directory goes into the same trash as its files
	switch {
	case n.isStub():
		return tr.binForStub(t, n)
	case n.isTop():
		bin = tr.around(t, n.Inode, 0)
	case bin == nil || bin.GetOff():
		bin = tr.around(t, dir.Inode, 0)
	}
	if bin == nil || tr.passesOver(t, dir) || n.IsDir() && tr.passesOver(t, n) {
		return tr.within(t, n)
	}
	return tr.partOf(t, bin)
}

// within returns the trash of the first ghost inside the directory n, or nil if n has no ghosts.
func (tr *trash) within(t *Tx, n *Inode) *metapb.Trash {
	if len(tr.bins) == 0 || n == nil || !n.IsDir() || !tr.cluster.has(placement.Version7) {
		return nil
	}
	if first := t.ghostsIn(n.origin(), 0, 1); len(first) > 0 {
		return tr.binOf(&first[0])
	}
	return nil
}

// add adds g to a trash as its newest ghost, and counts it in n. The caller stores n.
func (tr *trash) add(t *Tx, bin *metapb.Trash, g ghost, n *Inode) {
	if tr.cluster.groups.several() {
		tr.next = numberAt(t.served, tr.next, tr.cluster.groups.number())
	}
	g.number, g.inode, g.time, g.bytes = tr.next, n.Inode, t.served, n.Attr.Counts().Bytes
	tr.next++
	n.ext.ghosts++
	tr.put(t, bin, &g)
}

// put stores a ghost in a trash. The trash must be empty or already contain an older ghost.
func (tr *trash) put(t *Tx, bin *metapb.Trash, g *ghost) {
	g.account = originOf(bin)
	t.set(g.key(t.half), g.encode())
	t.set(g.ageKey(t.half), encodeNumbers(uint64(g.dir), g.hash))
	if bin.GetFiles() == 0 {
		bin.Oldest, bin.First = g.time, g.number
	}
	tr.count(g, 1)
}

// passesOver reports whether a directory has attr.NoTrash.
func (tr *trash) passesOver(t *Tx, dir *Inode) bool {
	return !dir.plain && tr.cluster.has(placement.Version5) && t.read(keyOf(t.half, kXattr).ino(dir.Inode).bytes([]byte(attr.NoTrash))) != nil
}

func (g *ghost) ageKey(half byte) key { return keyOf(half, kGhostAge).ino(g.account).u64(g.number) }

func (tr *trash) count(g *ghost, sign int64) {
	bin := tr.binOf(g)
	bin.Files += sign
	bin.Bytes += sign * g.bytes
	tr.changed[rfs.InodeID(bin.GetAccount())] = struct{}{}
}

// removeGhost removes a ghost of n. The caller stores n.
func (tr *trash) removeGhost(t *Tx, g *ghost, n *Inode) {
	t.del(g.key(t.half))
	t.del(g.ageKey(t.half))
	tr.count(g, -1)
	if n != nil {
		n.ext.ghosts--
	}
}

// readGhost returns a ghost, or nil.
func (t *Tx) readGhost(k ghostKey) *ghost {
	v := t.read(k.key(t.half))
	if v == nil {
		return nil
	}
	g, err := decodeGhost(k, v)
	t.fail(err)
	return &g
}

// ghostOn returns the ghost that the i-th name of a route stands for in dir, and its inode; or nil.
func (t *Tx) ghostOn(dir *Inode, r *metapb.Route, i int, name []byte) (*ghost, *Inode) {
	if i >= len(r.GetNumbers()) || r.GetNumbers()[i] == 0 {
		return nil, nil
	}
	g := t.readGhost(ghostKey{dir.origin(), cookieOf(name), r.GetNumbers()[i]})
	if g == nil || !bytes.Equal(g.name, name) {
		return nil, nil
	}
	if n := t.readAnyNode(g.inode); n != nil {
		return g, n
	}
	return nil, nil
}

// hasGhosts reports whether the directory with the given origin has any ghosts.
func (t *Tx) hasGhosts(origin rfs.InodeID) bool { return len(t.ghostsIn(origin, 0, 1)) > 0 }

// ghostsIn returns up to most ghosts of the directory with the given origin, starting at a name hash.
func (t *Tx) ghostsIn(origin rfs.InodeID, hash uint64, most int) (all []ghost) {
	from := keyOf(t.half, kGhost).ino(origin).u64(hash)
	t.fail(t.scan(keyOf(t.half, kGhost).ino(origin), from, func(k, v []byte) (bool, error) {
		g, err := decodeGhost(ghostKeyAt(k), bytes.Clone(v))
		all = append(all, g)
		return len(all) < most, err
	}))
	return all
}

// oldest returns the first ghosts of a trash.
func (t *Tx) oldest(bin *metapb.Trash, most int) (all []ghostKey) {
	prefix := keyOf(t.half, kGhostAge).ino(originOf(bin))
	from := keyOf(t.half, kGhostAge).ino(originOf(bin)).u64(bin.GetFirst()) // after the tombstones of earlier steps
	t.fail(t.scan(prefix, from, func(k, v []byte) (bool, error) {
		d := codec.NewDecoder(v)
		all = append(all, ghostKey{rfs.InodeID(d.U64()), d.U64(), binary.BigEndian.Uint64(k[8:])})
		return len(all) < most, d.End("age of a removed name")
	}))
	return all
}

// InTrash returns how many names all trashes have, and the bytes of their files. The kept copies of the stock are
// among them.
func (tr *trash) InTrash() (sum attr.Quota) {
	tr.mu.RLock()
	defer tr.mu.RUnlock()
	for _, bin := range tr.bins {
		sum = sum.Add(attr.Quota{Bytes: bin.GetBytes(), Files: bin.GetFiles()})
	}
	return sum
}

// InStock returns the kept copies' share of InTrash.
func (tr *trash) InStock() attr.Quota {
	tr.mu.RLock()
	defer tr.mu.RUnlock()
	bin := tr.bins[attr.StockAccount]
	return attr.Quota{Bytes: bin.GetBytes(), Files: bin.GetFiles()}
}
