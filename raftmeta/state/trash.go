package state

import (
	"bytes"
	"encoding/binary"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// trash owns the names that were removed and can come back. Such a name is a ghost. It stays in its directory, also when that is moved, or
// is removed itself. So the ghosts of a removed tree are a tree:
//
//	run/  ---- ghost "out" ----> out/ (trashed) ---- ghost "a" ----> a (trashed)
//	                                            \--- ghost "b" ----> b, which has another name
//
// An inode counts its ghosts. Without names and openers it is trashed: no query finds it and no quota counts it, but it keeps its bytes. It goes
// with its last ghost (undelete.go).
//
// A ghost belongs to the nearest account around it that has a trash. Each trash lists its ghosts by their age.
type trash struct {
	*store
	cluster *cluster
	lineage *lineage

	bins    map[rfs.InodeID]*metapb.Trash // by account
	next    uint64                        // number of the next ghost
	changed map[rfs.InodeID]struct{}      // bins that the batch has changed
}

// A ghost is a removed name.
type ghost struct {
	ghostKey
	inode, account rfs.InodeID
	time, bytes    int64
	purged         bool
	name           []byte
}

type ghostKey struct {
	dir          rfs.InodeID // its origin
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
	e := codec.NewEncoder(34 + len(g.name))
	e.U8(codec.Bit(g.purged))
	for _, v := range [...]int64{int64(g.inode), int64(g.account), g.time, g.bytes} {
		e.I64(v)
	}
	return append(e, g.name...)
}

func decodeGhost(k ghostKey, v []byte) (ghost, error) {
	d := codec.NewDecoder(v)
	g := ghost{ghostKey: k, purged: d.U8() != 0, inode: rfs.InodeID(d.U64()), account: rfs.InodeID(d.U64()), time: d.I64(), bytes: d.I64(), name: d.Rest()}
	return g, d.End("removed name")
}

func (tr *trash) load(r reader) error {
	tr.bins, tr.next, tr.changed = map[rfs.InodeID]*metapb.Trash{}, 1, map[rfs.InodeID]struct{}{}
	return r.loadAll(loader{kBin, func(k, v []byte) error {
		tr.bins[inoAt(k)] = new(metapb.Trash)
		return decodeMessage(v, tr.bins[inoAt(k)])
	}}, loader{kNextGhost, func(_, v []byte) error {
		d := codec.NewDecoder(v)
		tr.next = d.U64()
		return d.End("number of the next removed name")
	}})
}

// flush stores the bins that the batch has changed. One that is off and empty ends.
func (tr *trash) flush(t *Tx) {
	for account := range tr.changed {
		if bin := tr.bins[account]; bin.GetOff() && bin.GetFiles() == 0 {
			delete(tr.bins, account)
			t.del(keyOf(t.half, kBin).ino(account))
		} else {
			t.setMessage(keyOf(t.half, kBin).ino(account), bin)
		}
		t.set(keyOf(t.half, kNextGhost), encodeNumbers(tr.next))
	}
	clear(tr.changed)
}

// set says how long the trash of an account keeps names. With 0 it takes no more, and keeps those that it has as before.
func (tr *trash) set(t *Tx, account rfs.InodeID, keep int64) {
	bin := tr.bins[account]
	if bin == nil || bin.GetOff() && bin.GetFiles() == 0 { // as if flush had come between the commands
		bin = &metapb.Trash{Account: uint64(account)}
		tr.bins[account] = bin
	}
	if bin.Off = keep == 0; keep > 0 {
		bin.Keep = keep
	}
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

// around returns the trash that takes the names of a directory, or nil. It passes over that of the account except.
func (tr *trash) around(t *Tx, dir, except rfs.InodeID) *metapb.Trash {
	if len(tr.bins) == 0 {
		return nil
	}
	for at := tr.lineage.spotOf(t, dir); at != nil; at = at.up {
		if bin := tr.bins[at.dir]; bin != nil && !bin.GetOff() && at.dir != except {
			return bin
		}
	}
	return nil
}

// keep makes a ghost of a name that n is about to lose, if there is a trash for it. The caller stores n.
func (tr *trash) keep(t *Tx, dir *Inode, name []byte, n *Inode, purged bool) {
	bin := tr.bins[n.Inode] // a directory goes where its files went
	if bin == nil || bin.GetOff() {
		if bin = tr.around(t, dir.Inode, 0); bin == nil {
			return
		}
	}
	if tr.passesOver(t, dir) || n.IsDir() && tr.passesOver(t, n) {
		return
	}
	tr.add(t, bin, ghost{ghostKey: ghostKey{dir: dir.origin(), hash: cookieOf(name)}, purged: purged, name: name}, n)
}

// add makes g the newest ghost of a trash, and one of n. The caller stores n.
func (tr *trash) add(t *Tx, bin *metapb.Trash, g ghost, n *Inode) {
	g.number, g.inode, g.account, g.time, g.bytes = tr.next, n.Inode, rfs.InodeID(bin.GetAccount()), t.served, n.Attr.Counts().Bytes
	t.set(g.key(t.half), g.encode())
	t.set(g.ageKey(t.half), encodeNumbers(uint64(g.dir), g.hash))
	tr.next++
	n.past.ghosts++
	if bin.GetFiles() == 0 {
		bin.Oldest, bin.First = g.time, g.number
	}
	tr.count(&g, 1)
}

// passesOver reports whether a directory has attr.NoTrash.
func (tr *trash) passesOver(t *Tx, dir *Inode) bool {
	return !dir.plain && tr.cluster.has(placement.Version5) && t.read(keyOf(t.half, kXattr).ino(dir.Inode).bytes([]byte(attr.NoTrash))) != nil
}

func (g *ghost) ageKey(half byte) key { return keyOf(half, kGhostAge).ino(g.account).u64(g.number) }

func (tr *trash) count(g *ghost, sign int64) {
	bin := tr.bins[g.account]
	bin.Files += sign
	bin.Bytes += sign * g.bytes
	tr.changed[g.account] = struct{}{}
}

// take removes a ghost of n. The caller stores n.
func (tr *trash) take(t *Tx, g *ghost, n *Inode) {
	t.del(g.key(t.half))
	t.del(g.ageKey(t.half))
	tr.count(g, -1)
	if n != nil {
		n.past.ghosts--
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

// hasGhosts reports whether names were removed from a directory that are still in the trash.
func (t *Tx) hasGhosts(dir *Inode) (has bool) {
	t.fail(t.scan(keyOf(t.half, kGhost).ino(dir.origin()), nil, func(_, _ []byte) (bool, error) {
		has = true
		return false, nil
	}))
	return has
}

// oldest returns the first ghosts of a trash.
func (t *Tx) oldest(bin *metapb.Trash, most int) (all []ghostKey) {
	prefix := keyOf(t.half, kGhostAge).u64(bin.GetAccount())
	from := keyOf(t.half, kGhostAge).u64(bin.GetAccount()).u64(bin.GetFirst()) // after the tombstones of earlier steps
	t.fail(t.scan(prefix, from, func(k, v []byte) (bool, error) {
		d := codec.NewDecoder(v)
		all = append(all, ghostKey{rfs.InodeID(d.U64()), d.U64(), binary.BigEndian.Uint64(k[8:])})
		return len(all) < most, d.End("age of a removed name")
	}))
	return all
}

// InTrash returns how many names all trashes have, and the bytes of their files. The kept copies of the stock are among them.
func (tr *trash) InTrash() (sum attr.Quota) {
	tr.mu.RLock()
	defer tr.mu.RUnlock()
	for _, bin := range tr.bins {
		sum = sum.Add(attr.Quota{Bytes: bin.GetBytes(), Files: bin.GetFiles()})
	}
	return sum
}

// InStock returns the part of InTrash that the kept copies are.
func (tr *trash) InStock() attr.Quota {
	tr.mu.RLock()
	defer tr.mu.RUnlock()
	bin := tr.bins[attr.StockAccount]
	return attr.Quota{Bytes: bin.GetBytes(), Files: bin.GetFiles()}
}
