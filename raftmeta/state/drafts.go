package state

import (
	"bytes"

	"rfs"
	"rfs/transport/wire"
)

// Most changes of a report update the same directory, the same pack and the same range of inode numbers. A draft keeps
// one such value decoded, so that it is encoded once for the log entry, and not once for each file.
//
// Other code need not know of drafts. A read of the key, or a scan, encodes the draft first, and a write of the key
// discards it. Code that asks for a draft gets the value itself and no copy, so it must store whatever it modifies.
type draft struct {
	key   []byte
	value encodable // nil: there is no draft
	dirty bool      // value is newer than changes.list
}

type encodable interface{ encode() []byte }

// drafts has room for one draft of each kind.
type drafts struct{ dir, pack, numbers draft }

// of returns the draft of a key, or nil.
func (ds *drafts) of(k key) *draft {
	d := &ds.numbers
	switch k[1] {
	case kInode:
		d = &ds.dir
	case kPack:
		d = &ds.pack
	}
	if d.value == nil || !bytes.Equal(d.key, k) {
		return nil
	}
	return d
}

// stores marks the draft as changed if v is its value, and reports whether it is. If not, the caller has to store v.
func (d *draft) stores(v encodable) bool {
	if d.value != v {
		return false
	}
	d.dirty = true
	return true
}

// beginDraft makes v, the present value of k, the value of d.
func (c *changes) beginDraft(d *draft, k key, v encodable) {
	c.encodeDraft(d)
	d.key, d.value = append(d.key[:0], k...), v
}

func (c *changes) encodeDraft(d *draft) {
	if d.dirty {
		c.record(d.key, d.value.encode())
		d.dirty = false
	}
}

// endDrafts encodes all drafts, and forgets them.
func (c *changes) endDrafts() {
	for _, d := range [...]*draft{&c.drafts.dir, &c.drafts.pack, &c.drafts.numbers} {
		c.encodeDraft(d)
		d.value = nil
	}
}

// draftDir is readDir. In a report it returns a draft.
func (t *Tx) draftDir(ino rfs.InodeID) (*Inode, wire.Status) {
	slot := &t.changes.drafts.dir
	if d, ok := slot.value.(*Inode); ok && d.Inode == ino && d.Nlink > 0 {
		return d, wire.StatusOK
	}
	d, st := t.readDir(ino)
	if d != nil && t.told {
		t.changes.beginDraft(slot, keyOf(t.half, kInode).ino(ino), d)
	}
	return d, st
}

// draftPack is readPack. In a report it returns a draft.
func (t *Tx) draftPack(id rfs.InodeID) *pack {
	k := keyOf(t.half, kPack).ino(id)
	if d := t.changes.drafts.of(k); d != nil {
		return d.value.(*pack)
	}
	x := t.readPack(id)
	if x != nil && t.told {
		t.changes.beginDraft(&t.changes.drafts.pack, k, x)
	}
	return x
}
