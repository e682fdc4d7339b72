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

// objects owns the records of sealed objects (attr.Shared), and of packs to which more than the places of files refer. A record counts the references:
//
//	the file whose own object it still is      until that gets a writer, or goes
//	each extent of a file
//	each version of an inode or an extent      these are kept for the snapshots of an account
//
// Bytes that only versions refer to count as held by the snapshots of these accounts. An object goes with its last
// reference, and loose.go frees its parts before that.
//
// An account holds no more of an object than its versions refer to, since the rest may have been another account's. A
// pack mixes the files of all accounts that a client writes, and many versions may refer to the same bytes there. So
// each packed file with versions has a record of its own, a piece, which is charged like an object instead of the pack.
type objects struct {
	*store
	cluster *cluster
	catalog *catalog

	count int // of records. Without any, no command looks for one
}

// An object is the record of one.
type object struct {
	refs    uint32
	size    int64 // bytes that its file had there
	stored  int64 // the most of these that are no holes
	live    int64 // bytes of the references that are no versions
	layout  rfs.Layout
	stripes uint8    // as in Purge
	keepers []keeper // by account
}

// A keeper is an account with versions that refer to an object.
type keeper struct {
	account rfs.InodeID
	refs    uint32
	sized   bool  // false: it is from before cluster version 7, and holds all bytes of the object that no file has
	bytes   int64 // that the versions refer to, apart from pieces
}

// sizedKeeper is a flag in the stored references of a keeper.
const sizedKeeper = 1 << 31

// A reference is one to so many bytes of an object: of a version in an account or, without an account, of a file.
type reference struct {
	object, account rfs.InodeID
	bytes           int64
	packed          rfs.InodeID // the version is of this file, which has its place in the pack; 0: it is no such version
	in              attr.Range  // of the object, unless packed is set
	own             bool        // it is that of an inode to its own object
}

func referenceTo(x attr.Extent) reference {
	return reference{object: x.Object, bytes: x.Len, in: attr.Range{From: x.At, To: x.At + x.Len}}
}

// referenceToOwn returns the reference of an inode to so many bytes of its own object.
func (n *Inode) referenceToOwn(bytes int64) reference {
	return reference{object: n.Object(), bytes: bytes, in: attr.Range{To: n.Size}, own: true}
}

func (x *object) encode() []byte {
	e := codec.NewEncoder(45 + 20*len(x.keepers))
	e.U32(x.refs)
	e.I64(x.size)
	e.I64(x.stored)
	e.I64(x.live)
	e.Layout(x.layout)
	e.U8(x.stripes)
	for _, k := range x.keepers {
		e.U64(uint64(k.account))
		if !k.sized {
			e.U32(k.refs)
			continue
		}
		e.U32(k.refs | sizedKeeper)
		e.I64(k.bytes)
	}
	return e
}

func decodeObject(b []byte) (*object, error) {
	d := codec.NewDecoder(b)
	x := &object{refs: d.U32(), size: d.I64(), stored: d.I64(), live: d.I64(), layout: d.Layout(), stripes: d.U8()}
	for d.More() && d.OK() {
		k := keeper{account: rfs.InodeID(d.U64()), refs: d.U32()}
		if k.refs&sizedKeeper != 0 {
			k.refs, k.sized, k.bytes = k.refs&^sizedKeeper, true, d.I64()
		}
		x.keepers = append(x.keepers, k)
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

// refer adds a reference to the record x, or with the sign -1 takes one away. The last one takes the record with it.
func (os *objects) refer(t *Tx, x *object, r reference, sign int) {
	os.charge(x, -1)
	if x.refs += uint32(sign); r.account == 0 {
		x.live += int64(sign) * r.bytes
	} else if sized := x.keep(r, sign, os.cluster.has(placement.Version7)); sized && r.packed != 0 {
		os.referToPiece(t, r, sign)
	}
	if os.charge(x, 1); x.refs == 0 {
		os.drop(t, r.object)
		return
	}
	t.set(keyOf(t.half, kObject).ino(r.object), x.encode())
}

func pieceKey(half byte, pack, file rfs.InodeID) key { return keyOf(half, kPiece).ino(pack).ino(file) }

// referToPiece is refer for the piece of a packed file. The file still has its place when its first version comes.
func (os *objects) referToPiece(t *Tx, r reference, sign int) {
	k := pieceKey(t.half, r.object, r.packed)
	x := cmp.Or(t.readObject(k), &object{size: r.bytes, stored: r.bytes, live: r.bytes})
	os.charge(x, -1)
	x.refs += uint32(sign)
	x.keep(reference{account: r.account, bytes: r.bytes}, sign, true)
	if os.charge(x, 1); x.refs == 0 {
		t.del(k)
		return
	}
	t.set(k, x.encode())
}

// addLive follows a file that comes to a pack or leaves it.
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

// keep counts the reference of a version, and reports whether its keeper is sized. A new keeper is as sized says.
func (x *object) keep(r reference, sign int, sized bool) bool {
	i := slices.IndexFunc(x.keepers, func(k keeper) bool { return k.account == r.account })
	if i < 0 {
		i, x.keepers = len(x.keepers), append(x.keepers, keeper{account: r.account, sized: sized})
	}
	k := &x.keepers[i]
	if sized = k.sized; sized && r.packed == 0 {
		k.bytes += int64(sign) * r.bytes
	}
	if k.refs += uint32(sign); k.refs == 0 {
		x.keepers = slices.Delete(x.keepers, i, i+1)
	}
	return sized
}

// charge adds the bytes that no file has any more to what the snapshots of each keeper hold, or with the sign -1 takes them off.
func (os *objects) charge(x *object, sign int64) {
	for _, k := range x.keepers {
		held := min(max(x.size-x.live, 0), x.stored)
		if k.sized {
			held = min(held, k.bytes)
		}
		os.catalog.hold(k.account, sign*held)
	}
}
