package state

import (
	"cmp"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
)

// objects owns the records of sealed objects (attr.Shared), and of packs that extents or versions refer to. A record
// counts these references:
//
//	the file whose own object it still is      until that gets a writer, or goes
//	each extent of a file
//	each version of an inode or an extent      these are kept for the snapshots of an account
//
// Bytes that only versions refer to count as held by the snapshots of the versions' accounts. An object is deleted
// with its last reference. loose.go frees unreferenced parts earlier.
//
// An account is charged only for as much of an object as its versions refer to, since the rest may have belonged to
// another account. A pack mixes files of all accounts that a client writes to, and many versions may refer to the same
// bytes in it. So each packed file with versions has a record of its own, a piece, which is charged instead of the
// pack.
type objects struct {
	*store
	cluster *cluster
	catalog *catalog

	count int // how many records exist; while it is 0, commands need not look for one
}

// An object is the record of a sealed object, a pack or a piece.
type object struct {
	refs    uint32
	size    int64 // bytes that the original file had in the object
	stored  int64 // an upper bound of those bytes without the holes
	live    int64 // the bytes that live files refer to
	layout  rfs.Layout
	stripes uint8           // as in Purge
	holders []versionHolder // by account
}

// A versionHolder is an account whose versions refer to an object.
type versionHolder struct {
	account rfs.InodeID
	refs    uint32
	sized   bool  // false for a record from before cluster version 7, which is charged all bytes that no live file has
	bytes   int64 // bytes that the versions refer to, not counting pieces
}

// sizedHolder is the bit that stores versionHolder.sized, in the count of references.
const sizedHolder = 1 << 31

// A reference refers to some bytes of an object. It belongs to a version in an account or, if account is 0, to a live
// file.
type reference struct {
	object, account rfs.InodeID
	bytes           int64
	packed          rfs.InodeID // the file, if this is a version of a packed file; otherwise 0
	in              attr.Range  // the range in the object, unless packed is set
	own             bool        // the reference is that of an inode to its own object
}

func referenceTo(x attr.Extent) reference {
	return reference{object: x.Object, bytes: x.Len, in: attr.Range{From: x.At, To: x.At + x.Len}}
}

// referenceToOwn returns an inode's reference to the given number of bytes in its own object.
func (n *Inode) referenceToOwn(bytes int64) reference {
	return reference{object: n.Object(), bytes: bytes, in: attr.Range{To: n.Size}, own: true}
}

func (x *object) encode() []byte {
	e := codec.NewEncoder(45 + 20*len(x.holders))
	e.U32(x.refs)
	e.I64(x.size)
	e.I64(x.stored)
	e.I64(x.live)
	e.Layout(x.layout)
	e.U8(x.stripes)
	for _, k := range x.holders {
		e.U64(uint64(k.account))
		if !k.sized {
			e.U32(k.refs)
			continue
		}
		e.U32(k.refs | sizedHolder)
		e.I64(k.bytes)
	}
	return e
}

func decodeObject(b []byte) (*object, error) {
	d := codec.NewDecoder(b)
	x := &object{refs: d.U32(), size: d.I64(), stored: d.I64(), live: d.I64(), layout: d.Layout(), stripes: d.U8()}
	for d.More() && d.OK() {
		k := versionHolder{account: rfs.InodeID(d.U64()), refs: d.U32()}
		if k.refs&sizedHolder != 0 {
			k.refs, k.sized, k.bytes = k.refs&^sizedHolder, true, d.I64()
		}
		x.holders = append(x.holders, k)
	}
	return x, d.End("sealed object")
}

// load reads the count, which has a key of its own because the records may be millions.
func (os *objects) load(r reader) error {
	v, err := r.get(keyOf(r.half, kSealed))
	if os.count = 0; len(v) == 8 {
		os.count = int(binary.BigEndian.Uint64(v))
	} else if v != nil {
		return codec.ErrValue
	}
	return err
}

func (os *objects) addCount(t *Tx, n int) {
	if os.count += n; os.count == 0 {
		t.del(keyOf(t.half, kSealed))
		return
	}
	t.set(keyOf(t.half, kSealed), binary.BigEndian.AppendUint64(nil, uint64(os.count)))
}

// read returns the record of an object, or nil.
func (os *objects) read(t *Tx, id rfs.InodeID) *object {
	if os.count == 0 {
		return nil
	}
	return t.readObject(keyOf(t.half, kObject).ino(id))
}

func (t *Tx) readObject(k key) *object {
	v := t.read(k)
	if v == nil {
		return nil
	}
	x, err := decodeObject(v)
	t.fail(err)
	return x
}

// create stores the first record of an object.
func (os *objects) create(t *Tx, id rfs.InodeID, x *object) {
	os.addCount(t, 1)
	t.set(keyOf(t.half, kObject).ino(id), x.encode())
}

func (os *objects) drop(t *Tx, id rfs.InodeID) {
	os.addCount(t, -1)
	t.del(keyOf(t.half, kObject).ino(id))
}

// refer adds a reference to the record x (sign 1), or drops one (sign -1). Dropping the last one deletes the record.
func (os *objects) refer(t *Tx, x *object, r reference, sign int) {
	os.charge(x, -1)
	if x.refs += uint32(sign); r.account == 0 {
		x.live += int64(sign) * r.bytes
	} else if sized := x.countVersion(r, sign, os.cluster.has(placement.Version7)); sized && r.packed != 0 {
		os.referToPiece(t, r, sign)
	}
	if os.charge(x, 1); x.refs == 0 {
		os.drop(t, r.object)
		return
	}
	t.set(keyOf(t.half, kObject).ino(r.object), x.encode())
}

func pieceKey(half byte, pack, file rfs.InodeID) key { return keyOf(half, kPiece).ino(pack).ino(file) }

// referToPiece is refer for the piece of a packed file. A new piece is live, because the file is still in the pack
// when its first version is saved.
func (os *objects) referToPiece(t *Tx, r reference, sign int) {
	k := pieceKey(t.half, r.object, r.packed)
	x := cmp.Or(t.readObject(k), &object{size: r.bytes, stored: r.bytes, live: r.bytes})
	os.charge(x, -1)
	x.refs += uint32(sign)
	x.countVersion(reference{account: r.account, bytes: r.bytes}, sign, true)
	if os.charge(x, 1); x.refs == 0 {
		t.del(k)
		return
	}
	t.set(k, x.encode())
}

// addLive updates the records of a pack and of a piece when a file enters the pack or, with negative bytes, leaves it.
func (os *objects) addLive(t *Tx, pack, file rfs.InodeID, bytes int64) {
	if os.count == 0 {
		return
	}
	for _, k := range [...]key{keyOf(t.half, kObject).ino(pack), pieceKey(t.half, pack, file)} {
		x := t.readObject(k)
		if x == nil {
			return
		}
		os.charge(x, -1)
		x.live += bytes
		os.charge(x, 1)
		t.set(k, x.encode())
	}
}

// countVersion adds or drops the reference of a version, and reports whether its holder is sized. The argument sized
// applies to a new holder.
func (x *object) countVersion(r reference, sign int, sized bool) bool {
	i := slices.IndexFunc(x.holders, func(k versionHolder) bool { return k.account == r.account })
	if i < 0 {
		i, x.holders = len(x.holders), append(x.holders, versionHolder{account: r.account, sized: sized})
	}
	k := &x.holders[i]
	if sized = k.sized; sized && r.packed == 0 {
		k.bytes += int64(sign) * r.bytes
	}
	if k.refs += uint32(sign); k.refs == 0 {
		x.holders = slices.Delete(x.holders, i, i+1)
	}
	return sized
}

// charge adds the bytes of x that no live file has to the held bytes of each holder's account (sign 1), or subtracts
// them (sign -1).
func (os *objects) charge(x *object, sign int64) {
	for _, k := range x.holders {
		held := min(max(x.size-x.live, 0), x.stored)
		if k.sized {
			held = min(held, k.bytes)
		}
		os.catalog.hold(k.account, sign*held)
	}
}
