package state

import (
	"cmp"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// packs owns the records of packs. A record counts the files in the pack and their bytes. When the last file leaves a
// pack, the pack is queued for deletion.
//
// A session reports all names of a pack before any of these files can leave it (session.PackFiles). So a pack cannot
// become empty while one of its names is still unreported.
//
// A pack that is under half full is rewritten by the leader (raftmeta/internal/keeper/repack.go):
//
//	Repack          gives the new pack a number. That of an earlier attempt is deleted: each attempt has a number of
//	                its own
//	REPACK          the slot's leader copies what is left, on the same targets, and makes it durable
//	Repack, next    moves each file that still has its old place. The old pack goes with the last of its files,
//	                unless a backup names it (keptpacks.go)
//
// No session relies on the old place when a file moves: the leader has recalled the delegations of its directory, and
// a file that a session caches stays where it is until the next attempt.
type packs struct {
	*store
	cluster *cluster
	queue   *queue
	grants  *grants
	objects *objects

	sparse int // packs that are under half full
}

func (ps *packs) load(r reader) error {
	ps.sparse = 0
	return r.loadAll(loader{kSparse, func(_, _ []byte) error { ps.sparse++; return nil }})
}

// packed is the position and size under which a file is counted in its pack.
type packed struct {
	attr.Place
	size int64
}

// inPack returns the position and size under which n should now be counted in its pack.
func (n *Inode) inPack() packed {
	if n.Place.Pack == 0 {
		return packed{}
	}
	return packed{n.Place, n.Size}
}

// pack is the record of a pack.
type pack struct {
	files       uint32      // files currently in the pack
	live, size  int64       // bytes of the current files, and of all files that were ever in the pack
	first, last rfs.InodeID // the range of the files' inode numbers; first is 0 once clones share bytes in the pack
	since       int64       // when it became sparse or the last rewrite began, in Unix ns; 0 if it is not sparse
	next        rfs.InodeID // the new pack of an attempt under way; 0: none
	layout      rfs.Layout  // shared by this pack and next; only the first stripe has bytes
}

// isSparse reports whether a pack is under half full, and can shrink.
func (x *pack) isSparse() bool { return x.canShrink() && 2*x.live < x.size }

// canShrink reports whether a rewrite would free at least a block. A pack whose bytes are shared by clones is never
// rewritten, because its files cannot be found by their numbers.
func (x *pack) canShrink() bool { return x.first != 0 && x.size-x.live >= rfs.BlockSize }

func (x *pack) encode() []byte {
	e := codec.NewEncoder(68)
	e.U32(x.files)
	for _, v := range [...]int64{x.live, x.size, int64(x.first), int64(x.last), x.since, int64(x.next)} {
		e.I64(v)
	}
	e.Layout(x.layout)
	return e
}

func decodePack(b []byte) (*pack, error) {
	d := codec.NewDecoder(b)
	x := &pack{files: d.U32(), live: d.I64(), size: d.I64(), first: rfs.InodeID(d.U64()), last: rfs.InodeID(d.U64()), since: d.I64(), next: rfs.InodeID(d.U64()), layout: d.Layout()}
	return x, d.End("pack")
}

// pack returns a pack, or nil if no file has its bytes there.
func (r reader) pack(id rfs.InodeID) (*pack, error) {
	v, err := r.get(keyOf(r.half, kPack).ino(id))
	if v == nil || err != nil {
		return nil, err
	}
	return decodePack(v)
}

// packsBetween returns the packs that are in use and have numbers from first up to, but not including, end.
func (r reader) packsBetween(first, end rfs.InodeID) (ids []rfs.InodeID, err error) {
	err = r.scan(keyOf(r.half, kPack), keyOf(r.half, kPack).ino(first), func(k, _ []byte) (bool, error) {
		if inoAt(k) < end {
			ids = append(ids, inoAt(k))
		}
		return inoAt(k) < end, nil
	})
	return ids, err
}

func (t *Tx) readPack(id rfs.InodeID) *pack {
	x, err := t.pack(id)
	t.fail(err)
	return x
}

func sparseKey(half byte, x *pack, id rfs.InodeID) key {
	return keyOf(half, kSparse).u64(uint64(x.since)).ino(id)
}

// putPack stores a pack, or drops it if nothing refers to it. If the pack is sparse, since is recorded as the time at
// which it became so. A pack that extents or versions refer to is not listed for a rewrite.
func (ps *packs) putPack(t *Tx, id rfs.InodeID, x *pack, since int64) {
	was, pinned := x.since != 0, ps.objects.read(t, id) != nil
	if was {
		t.del(sparseKey(t.half, x, id))
		ps.sparse--
	}
	begun := x.next != 0 && x.canShrink() && ps.cluster.has(placement.Version9) // or a lost leader's attempt would stay
	if x.since = 0; x.files > 0 && (x.isSparse() || begun) && !pinned {
		x.since = max(since, 1)
		t.set(sparseKey(t.half, x, id), nil)
		ps.sparse++
		t.effects.Queued = t.effects.Queued || !was
	}
	if x.files > 0 || pinned || ps.isKeptPack(t, id) {
		if !t.changes.drafts.pack.stores(x) {
			t.set(keyOf(t.half, kPack).ino(id), x.encode())
		}
		return
	}
	t.del(keyOf(t.half, kPack).ino(id))
	ps.queue.addPack(t, id, x.layout)
	ps.queue.addPack(t, x.next, x.layout)
}

// count moves n from the pack that counts it to the one that Attr.Place names. The caller stores n.
func (ps *packs) count(t *Tx, n *Inode) {
	was, is := n.packed, n.inPack()
	if n.packed = is; was == is {
		return
	}
	t.saveVersion(n)
	ps.objects.addLive(t, is.Pack, n.Inode, is.size)
	ps.objects.addLive(t, was.Pack, n.Inode, -was.size)
	if is.Pack != 0 {
		x := t.draftPack(is.Pack)
		if x == nil {
			x = &pack{first: n.Inode, layout: is.Layout(n.Layout)}
		}
		x.files++
		x.live += is.size
		x.size = max(x.size, is.Off+is.size)
		x.first, x.last = min(x.first, n.Inode), max(x.last, n.Inode)
		ps.putPack(t, is.Pack, x, cmp.Or(x.since, t.now))
	}
	if was.Pack == 0 {
		return
	}
	if x := t.draftPack(was.Pack); x != nil {
		x.files--
		x.live -= was.size
		ps.putPack(t, was.Pack, x, cmp.Or(x.since, t.now))
	}
}

// share makes the empty file n share the bytes of the packed file src. The caller stores n.
func (ps *packs) share(t *Tx, n, src *Inode) {
	p := src.Place
	if x := t.readPack(p.Pack); x != nil && x.first != 0 {
		x.first = 0
		ps.putPack(t, p.Pack, x, 0)
	}
	n.Commit(&metapb.Commit{Size: src.Size, Written: new(src.Size), Place: &metapb.Place{Pack: uint64(p.Pack), Start: uint32(p.Start), Offset: p.Off}})
	ps.count(t, n)
}

// dropUnused queues a pack for deletion, if no file has its bytes there: the client wrote the pack in vain.
func (ps *packs) dropUnused(t *Tx, id rfs.InodeID) {
	if t.readPack(id) == nil {
		ps.queue.add(t, &Purge{Inode: id, Layout: rfs.Layout{Unit: 1}}) // only the client knows the layout
	}
}

// repack begins or ends the rewrite of a pack.
func (ps *packs) repack(t *Tx, op *metapb.Repack) *metapb.Response {
	id, next := rfs.InodeID(op.GetPack()), rfs.InodeID(op.GetNext())
	x := t.readPack(id)
	switch {
	case x == nil || next != 0 && next != x.next || next == 0 && !ps.mayBegin(t, op, x):
		return metapb.Refused(wire.StatusStale) // gone, superseded, or not worth a rewrite
	case next != 0:
		x.next = 0
		ps.putPack(t, id, x, t.now)
		if len(op.GetFiles()) > 0 { // otherwise the leader gives the attempt up
			t.keepForBackups(id)
		}
		ps.movePacked(t, op, x.layout)
		return &metapb.Response{}
	}
	ps.queue.addPack(t, x.next, x.layout)
	x.next = 0
	pinned := slices.ContainsFunc(op.GetFiles(), func(f *metapb.Moved) bool { return ps.grants.isCached(rfs.InodeID(f.GetInode())) })
	if !pinned {
		x.next = attr.PackOf(rfs.InodeID(ps.cluster.newInodes(1)))
	}
	ps.putPack(t, id, x, t.now)
	if pinned { // a cached file would keep the old pack alive
		return metapb.Refused(wire.StatusWouldBlock)
	}
	return &metapb.Response{Offset: int64(x.next)}
}

// movePacked points the files of a pack to their positions in the new pack. It skips files that have left the pack, or
// that a session caches.
func (ps *packs) movePacked(t *Tx, op *metapb.Repack, l rfs.Layout) {
	next := rfs.InodeID(op.GetNext())
	for _, f := range op.GetFiles() {
		n := t.readAnyNode(rfs.InodeID(f.GetInode()))
		from := rfs.InodeID(cmp.Or(f.GetPack(), op.GetPack()))
		if n == nil || n.Place.Pack != from || n.Place.Off != f.GetFrom() || ps.grants.isCached(n.Inode) {
			continue
		}
		if f.GetPack() != 0 {
			t.keepForBackups(from)
		}
		n.Place.Pack, n.Place.Off = next, f.GetTo()
		ps.count(t, n)
		t.putNode(n)
	}
	if t.readPack(next) == nil {
		ps.queue.addPack(t, next, l)
	}
}

// A SparsePack is a pack that is worth a rewrite.
type SparsePack struct {
	Pack   rfs.InodeID
	Layout rfs.Layout
	Files  []PackedFile // in the order of their bytes
}

// A PackedFile is a file that has its bytes in a pack.
type PackedFile struct {
	Inode     rfs.InodeID
	Off, Size int64
}

// SparsePacks returns up to most packs that have been sparse since a time, in ns since 1970, or longer.
func (ps *packs) SparsePacks(since int64, most int) (out []SparsePack, err error) {
	v := ps.View()
	defer v.Close()
	err = v.scan(keyOf(v.half, kSparse), nil, func(k, _ []byte) (bool, error) {
		if len(out) == most || int64(binary.BigEndian.Uint64(k)) > since {
			return false, nil
		}
		p, err := v.sparsePack(inoAt(k[8:]))
		out = append(out, p)
		return true, err
	})
	return out, err
}

func (r reader) sparsePack(id rfs.InodeID) (SparsePack, error) {
	p := SparsePack{Pack: id}
	x, err := r.pack(id)
	if x == nil || err != nil {
		return p, err
	}
	err = r.nodes(x.first, x.last, func(n *Inode) (bool, error) {
		if n.Place.Pack == id {
			p.Layout = n.Place.Layout(n.Layout)
			p.Files = append(p.Files, PackedFile{n.Inode, n.Place.Off, n.Size})
		}
		return true, nil
	})
	slices.SortFunc(p.Files, func(a, b PackedFile) int { return cmp.Compare(a.Off, b.Off) })
	return p, err
}
