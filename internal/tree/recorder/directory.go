package recorder

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"rfs/internal/tree/merkle"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// An Entry holds the fields of a directory entry that go into the directory's hash and attribute digest.
type Entry struct {
	merkle.Entry
	Attrs    Attrs // set only for a directory
	Mtime    int64
	UID, GID uint32
}

// EntryOf returns an entry of a listing with its hash, if that is known.
func EntryOf(x *metapb.Hashed) Entry {
	e := Entry{Entry: merkle.Entry{Name: string(x.GetName()), Mode: x.GetMode(), Sum: merkle.SumOf(x.GetSum())}, Mtime: x.GetMtime(), UID: x.GetUid(), GID: x.GetGid()}
	if kind := e.Mode & attr.TypeMask; kind != attr.TypeFile && kind != attr.TypeDir {
		e.Sum = merkle.Link(x.GetTarget())
	}
	copy(e.Attrs[:], x.GetAttrs())
	return e
}

// Attrs is a digest of the attributes of everything below a directory, which the directory's hash does not cover. It
// lets `rfs sync` detect a chmod without listing the whole tree. The first half covers permissions and mtimes. The
// second covers owners, groups and set-ID bits, which only root copies.
type Attrs [2 * half]byte

const half = 16

// Same reports whether both digests are known and equal, with or without the owners.
func (a Attrs) Same(b Attrs, owners bool) bool {
	return a != Attrs{} && (a == b || !owners && bytes.Equal(a[:half], b[:half]))
}

// A Directory collects entries, in any order. All must have their hashes.
type Directory struct {
	entries []merkle.Entry
	attrs   [2][][half]byte // for each half, a digest of each entry
}

// Add adds an entry.
func (d *Directory) Add(e *Entry) {
	d.entries = append(d.entries, e.Entry)
	for i, own := range [2][2]uint64{{uint64(e.Mode & 0o1777), uint64(e.Mtime)}, {uint64(e.Mode & 0o6000), uint64(e.UID)<<32 | uint64(e.GID)}} {
		b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 128), own[0]), own[1])
		sum := sha256.Sum256(append(append(b, e.Attrs[i*half:][:half]...), e.Name...))
		d.attrs[i] = append(d.attrs[i], [half]byte(sum[:]))
	}
}

// Sums returns the hash of the directory, and the digest of the attributes below it.
func (d *Directory) Sums() (_ merkle.Sum, a Attrs) {
	for i, all := range d.attrs {
		slices.SortFunc(all, func(x, y [half]byte) int { return bytes.Compare(x[:], y[:]) })
		h := sha256.New()
		for k := range all {
			h.Write(all[k][:])
		}
		copy(a[i*half:][:half], h.Sum(nil))
	}
	return merkle.Dir(d.entries), a
}
