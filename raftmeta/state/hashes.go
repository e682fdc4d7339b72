package state

import (
	"crypto/sha256"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// hashes stores the hashes of files and directories. Mounts compute them:
//
//	StampHashes -> the mount reads and hashes -> RecordHashes, which counts if the stamp still holds
//
// A stamp becomes void as soon as the inode can change without a command: when a file is opened for writing, or a
// directory is delegated for changes. Each change also voids the stamps of the directories above the inode. That stops
// at the first directory without a stamp, since no hash above it can be recorded.
//
// The holder of a delegation can overwrite a packed file and report that later, which voids the stamp. A mount that
// has read the new bytes sends its RecordHashes only after that report: either its open has recalled the directory, or
// it is the holder and reports first. So a recorded hash always matches the bytes that the state knows of. A listing
// of hashes recalls the directory, to learn of newer bytes.
//
// The leaves of a file outlast its stamp: a mount asks the targets which of them are still good.
type hashes struct {
	used bool // false: there is no hash, and changes need not look for any
}

// A hash is the hash record of an inode.
type hash struct {
	stamp   uint64 // the Raft index since which the inode is unchanged; 0: the record only says that there are leaves
	leaves  bool
	sum     []byte // nil: not recorded yet
	attrs   []byte // the digest of the attributes of all below a directory; set together with sum
	readers *metapb.Readers
	listed  shelf // how the file is indexed in the stock, if at all
}

// Flags of a hash.
const (
	hasLeaves = 1 << iota
	hasReaders
	isListed
	isPublic
	isKept
)

// maxLeaves bounds the value of a span's leaves.
const maxLeaves = merkle.SpanLeaves * 2 * sha256.Size

func (h *hash) encode() []byte {
	e := codec.NewEncoder(18 + len(h.sum) + len(h.attrs))
	e.U64(h.stamp)
	e.U8(codec.Bit(h.leaves)*hasLeaves | codec.Bit(h.readers != nil)*hasReaders |
		codec.Bit(h.listed.size > 0)*isListed | codec.Bit(h.listed.public)*isPublic | codec.Bit(h.listed.kept)*isKept)
	if h.readers != nil {
		e.U32(h.readers.GetUid())
		e.U32(h.readers.GetGid())
	}
	if h.listed.size > 0 {
		e.U32(h.listed.uid)
		e.U16(uint16(h.listed.pool))
		e.I64(h.listed.size)
	}
	return append(append(e, h.sum...), h.attrs...)
}

func decodeHash(v []byte) (h hash, err error) {
	d := codec.NewDecoder(v)
	h.stamp = d.U64()
	flags := d.U8()
	if h.leaves = flags&hasLeaves != 0; flags&hasReaders != 0 {
		h.readers = &metapb.Readers{Uid: d.U32(), Gid: d.U32()}
	}
	if flags&isListed != 0 {
		h.listed = shelf{d.U32(), rfs.PoolID(d.U16()), d.I64(), flags&isPublic != 0, flags&isKept != 0}
	}
	if d.More() {
		h.sum = d.Rest()
	}
	if len(h.sum) == 2*sha256.Size {
		h.sum, h.attrs = h.sum[:sha256.Size], h.sum[sha256.Size:]
	}
	d.Check(flags < isKept<<1 && (h.sum == nil && flags < isListed || len(h.sum) == sha256.Size))
	return h, d.End("hash")
}

func (hs *hashes) load(r reader) error {
	hs.used = false
	return r.scan(keyOf(r.half, kHash), nil, func(_, _ []byte) (bool, error) {
		hs.used = true
		return false, nil
	})
}

// hash returns the record of an inode, which is zero if there is none.
func (r reader) hash(ino rfs.InodeID) (hash, error) {
	v, err := r.get(keyOf(r.half, kHash).ino(ino))
	if v == nil || err != nil {
		return hash{}, err
	}
	return decodeHash(v)
}

func (t *Tx) readHash(ino rfs.InodeID) hash {
	if t.hashes == nil || !t.hashes.used || ino == 0 {
		return hash{}
	}
	h, err := t.hash(ino)
	t.fail(err)
	return h
}

// putHash stores the record of an inode, and its keys in the stock.
func (t *Tx) putHash(ino rfs.InodeID, h hash) {
	old := t.readHash(ino)
	for _, k := range old.stockKeys(t.half, ino) {
		t.del(k)
	}
	for _, k := range h.stockKeys(t.half, ino) {
		t.set(k, nil)
	}
	if k := keyOf(t.half, kHash).ino(ino); h.stamp == 0 && !h.leaves {
		t.del(k)
	} else {
		t.set(k, h.encode())
	}
}

// voidHash invalidates the stamp of an inode, and reports whether it had one.
func (t *Tx) voidHash(ino rfs.InodeID) bool {
	h := t.readHash(ino)
	if h.stamp != 0 {
		t.putHash(ino, hash{leaves: h.leaves})
	}
	return h.stamp != 0
}

// voidTree invalidates the stamps of a directory and its ancestors.
func (t *Tx) voidTree(dir rfs.InodeID) {
	for t.voidHash(dir) {
		if d := t.readAnyNode(dir); d != nil {
			dir = d.Parent
		}
	}
}

// voidAbove invalidates the stamps of the directories whose hashes or readers depend on n.
func (t *Tx) voidAbove(n *Inode) {
	if n.IsDir() {
		t.voidTree(n.Inode)
	} else {
		t.voidTree(n.Parent)
	}
}

// dropHash deletes all that is recorded for an inode.
func (t *Tx) dropHash(ino rfs.InodeID) {
	h := t.readHash(ino)
	if h.leaves {
		t.dropLeaves(ino, 0)
	}
	if h.leaves || h.stamp != 0 {
		t.putHash(ino, hash{})
	}
}

func (r reader) leavesKey(ino rfs.InodeID, span uint32) key {
	return keyOf(r.half, kLeaves).ino(ino).u32(span)
}

func (t *Tx) dropLeaves(ino rfs.InodeID, from uint32) {
	t.fail(t.scan(keyOf(t.half, kLeaves).ino(ino), t.leavesKey(ino, from), func(k, _ []byte) (bool, error) {
		t.del(keyOf(t.half, kLeaves).bytes(k))
		return true, nil
	}))
}

// isSteady reports whether a file or directory can be stamped, which requires that it cannot change without a command
// that voids the stamp.
func (g *grants) isSteady(n *Inode) bool {
	if n == nil || n.Nlink == 0 || !n.IsRegular() && !n.IsDir() {
		return false
	}
	if n.IsDir() {
		return !g.conflicts(0, n.Inode, grant.Read)
	}
	return !g.mayBeWritten(n.Inode) && len(n.Trims) == 0 && !n.Filled.Doubt
}

func (hs *hashes) stamp(t *Tx, op *metapb.StampHashes) *metapb.Response {
	if len(op.GetInodes()) > attr.MaxHashed {
		return metapb.Refuse(wire.StatusInvalid, "stamps for %d inodes: want at most %d", len(op.GetInodes()), attr.MaxHashed)
	}
	rep := &metapb.Response{}
	for _, ino := range op.GetInodes() {
		one := &metapb.Response{}
		if n := t.readNode(rfs.InodeID(ino)); t.grants.isSteady(n) {
			h := t.readHash(n.Inode)
			if h.stamp == 0 {
				h.stamp, hs.used = t.index, true
				t.putHash(n.Inode, h)
			}
			one.Attr, one.Offset = attr.ToPB(&n.Attr), int64(h.stamp)
		}
		rep.Batch = append(rep.Batch, one)
	}
	return rep
}

// recordHashes carries out RecordHashes. It calls list to learn how each file is to be indexed in the stock.
func recordHashes(t *Tx, op *metapb.RecordHashes, list func(*Tx, *Inode) shelf) *metapb.Response {
	if len(op.GetAll()) > attr.MaxHashed || slices.ContainsFunc(op.GetAll(), func(x *metapb.Recorded) bool {
		return !isSumOrNone(x.GetSum()) || !isSumOrNone(x.GetAttrs()) || len(x.GetLeaves()) > maxLeaves
	}) {
		return metapb.Refuse(wire.StatusInvalid, "want at most %d hashes of %d bytes, each with leaves of at most %d", attr.MaxHashed, sha256.Size, maxLeaves)
	}
	for _, x := range op.GetAll() {
		n, h := t.readNode(rfs.InodeID(x.GetInode())), t.readHash(rfs.InodeID(x.GetInode()))
		if h.stamp == 0 || h.stamp != x.GetStamp() || !t.grants.isSteady(n) {
			continue
		}
		spans := uint32(merkle.Spans(n.Size))
		if len(x.GetLeaves()) > 0 && n.IsRegular() && x.GetSpan() < spans {
			e := codec.NewEncoder(9 + len(x.GetLeaves()))
			e.U64(h.stamp)
			t.set(t.leavesKey(n.Inode, x.GetSpan()), append(e, x.GetLeaves()...))
			h.leaves = true
		}
		if len(x.GetSum()) > 0 {
			if h.sum, h.attrs, h.readers, h.listed = x.GetSum(), x.GetAttrs(), x.GetReaders(), list(t, n); h.leaves {
				t.dropLeaves(n.Inode, spans)
			}
		}
		t.putHash(n.Inode, h)
	}
	return &metapb.Response{}
}

func isSumOrNone(b []byte) bool { return len(b) == 0 || len(b) == sha256.Size }

func getLeaves(r reader, op *metapb.GetLeaves) (*metapb.Response, error) {
	v, err := r.get(r.leavesKey(rfs.InodeID(op.GetInode()), op.GetSpan()))
	if v == nil || err != nil {
		return &metapb.Response{}, err
	}
	d := codec.NewDecoder(v)
	rep := &metapb.Response{Offset: d.I64(), Value: d.Rest()}
	return rep, d.End("leaves")
}
