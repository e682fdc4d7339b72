package state

import (
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/raftmeta/codec"
)

// objects owns the records of sealed objects (attr.Shared), and of packs to which more than the places of files refer. A record counts the references:
//
//	the file whose own object it still is      until that gets a writer, or goes
//	each extent of a file
//	each version of an inode or an extent      these are kept for the snapshots of an account
//
// Bytes that only versions refer to count as held by the snapshots of these accounts. An object goes as a whole, with its last reference.
type objects struct {
	*store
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
}

// A reference is one of an object: of a version in an account or, without an account, of so many bytes of a file.
type reference struct {
	object, account rfs.InodeID
	bytes           int64
}

func (x *object) encode() []byte {
	e := codec.NewEncoder(45 + 12*len(x.keepers))
	e.U32(x.refs)
	e.I64(x.size)
	e.I64(x.stored)
	e.I64(x.live)
	e.Layout(x.layout)
	e.U8(x.stripes)
	for _, k := range x.keepers {
		e.U64(uint64(k.account))
		e.U32(k.refs)
	}
	return e
}

func decodeObject(b []byte) (*object, error) {
	d := codec.NewDecoder(b)
	x := &object{refs: d.U32(), size: d.I64(), stored: d.I64(), live: d.I64(), layout: d.Layout(), stripes: d.U8()}
	for d.More() && d.OK() {
		x.keepers = append(x.keepers, keeper{rfs.InodeID(d.U64()), d.U32()})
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
	v := t.read(keyOf(t.half, kObject).ino(id))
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
	} else {
		x.keep(r.account, sign)
	}
	if os.charge(x, 1); x.refs == 0 {
		os.drop(t, r.object)
		return
	}
	t.set(keyOf(t.half, kObject).ino(r.object), x.encode())
}

// addLive follows the files that come to a pack or leave it.
func (os *objects) addLive(t *Tx, pack rfs.InodeID, bytes int64) {
	if x := os.read(t, pack); x != nil {
		os.charge(x, -1)
		x.live += bytes
		os.charge(x, 1)
		t.set(keyOf(t.half, kObject).ino(pack), x.encode())
	}
}

func (x *object) keep(account rfs.InodeID, sign int) {
	i := slices.IndexFunc(x.keepers, func(k keeper) bool { return k.account == account })
	if i < 0 {
		i, x.keepers = len(x.keepers), append(x.keepers, keeper{account: account})
	}
	if x.keepers[i].refs += uint32(sign); x.keepers[i].refs == 0 {
		x.keepers = slices.Delete(x.keepers, i, i+1)
	}
}

// charge adds the bytes that no file has any more to what the snapshots of each keeper hold, or with the sign -1 takes them off.
func (os *objects) charge(x *object, sign int64) {
	for _, k := range x.keepers {
		os.catalog.hold(k.account, sign*min(max(x.size-x.live, 0), x.stored))
	}
}
