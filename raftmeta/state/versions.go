package state

import (
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/raftmeta/metapb"
)

// versions saves the old values that snapshots need. The package doc explains the mechanism.
type versions struct {
	catalog *catalog
	extents *extents
}

// hasVersions reports whether Tx.change saves the versions of a kind of key. Such keys begin with the number of their
// inode.
func hasVersions(kind byte) bool { return kind == kEntry || kind == kXattr || kind == kExtent }

// versionsOf returns the key prefix of the versions of all subjects that begin with k. The subject of a version is the
// key whose old value it holds, without the byte for the half.
func versionsOf(half byte, account rfs.InodeID, k []byte) key {
	return keyOf(half, kVersion).ino(account).bytes(k)
}

// versionSuffix is the length of what follows the subject in the key of a version: a zero, since names differ in
// length, and the index.
const versionSuffix = 9

func versionKey(half byte, m moment, k []byte) key {
	return append(versionsOf(half, m.account, k), 0).u64(m.index)
}

// splitVersion is the inverse of versionKey, without half and kind.
func splitVersion(k []byte) (subject []byte, index uint64) {
	return k[8 : len(k)-versionSuffix], binary.BigEndian.Uint64(k[len(k)-8:])
}

func listOf(half byte, index uint64) key { return keyOf(half, kVersionList).u64(index) }

// home returns the account whose snapshots cover the inodes of the given account. The root stands in for account 0.
func home(account rfs.InodeID) rfs.InodeID { return max(account, rfs.RootInode) }

// saveVersion must be called before each change of an inode, or of the references to its bytes. If the stored inode is
// in the newest snapshot of its account, saveVersion saves it as a version, once, and returns true.
func (t *Tx) saveVersion(n *Inode) bool {
	if t.versions == nil || n.counted.amount.Files == 0 { // it is new, or has no name
		return false
	}
	m := t.versions.catalog.newest(n.counted.by[0])
	if n.Change >= m.index {
		return false
	}
	k := keyOf(t.half, kInode).ino(n.Inode)
	old := t.read(k)
	if stored := t.readNode(n.Inode); stored == nil || stored.Nlink == 0 || stored.Change >= m.index {
		return false
	}
	if t.read(versionKey(t.half, m, k[1:])) == nil {
		t.versions.add(t, m, k[1:], old)
	}
	return true
}

// saveKey saves the old value of an entry, extended attribute or extent before it changes to v.
func (vs *versions) saveKey(t *Tx, k key, v []byte) {
	of := t.readAnyNode(inoAt(k[2:]))
	if of == nil {
		return
	}
	m := vs.catalog.newest(of.Account)
	if m.index == 0 {
		return
	}
	switch kept := t.read(versionKey(t.half, m, k[1:])); {
	case kept == nil:
		vs.add(t, m, k[1:], t.read(k))
	case kept[0] == 0 && v == nil: // a temporary file leaves nothing behind
		t.delVersion(m, k[1:])
	}
}

// add stores a version. A nil value records that the key did not exist.
func (vs *versions) add(t *Tx, m moment, subject, value []byte) {
	if value == nil {
		t.putVersion(m, subject, []byte{0})
		return
	}
	t.putVersion(m, subject, append([]byte{1}, value...))
	vs.refer(t, m.account, subject, value, 1)
}

func (t *Tx) putVersion(m moment, subject, kept []byte) {
	t.set(versionKey(t.half, m, subject), kept)
	t.set(listOf(t.half, m.index).bytes(subject), nil)
}

func (t *Tx) delVersion(m moment, subject []byte) {
	t.del(versionKey(t.half, m, subject))
	t.del(listOf(t.half, m.index).bytes(subject))
}

// refer counts the reference of a version to a sealed object or a pack, if it has one.
func (vs *versions) refer(t *Tx, account rfs.InodeID, subject, value []byte, sign int) {
	r, owner, err := referenceOf(subject, value)
	if t.fail(err); r.object == 0 || err != nil {
		return
	}
	if owner != nil && sign > 0 {
		vs.extents.seal(t, owner)
	}
	r.account = account
	vs.extents.refer(t, r, sign)
}

// referenceOf returns the reference that a version holds. r.object is 0 if there is none. If the version is an inode
// that refers to its own object, owner is that inode.
func referenceOf(subject, value []byte) (r reference, owner *Inode, err error) {
	switch subject[0] {
	case kExtent:
		x, err := decodeExtent(subject[1:], value)
		return referenceTo(x), nil, err
	case kInode:
		n, err := decodeNode(inoAt(subject[1:]), value)
		if n.ownsBytes() {
			return n.referenceToOwn(n.Size - n.Shared.Bytes), n, err
		}
		return reference{object: n.Place.Pack, bytes: n.Size, packed: n.Inode}, nil, err
	}
	return r, nil, nil
}

// inSnapshot reports whether some snapshot may contain the inode.
func (t *Tx) inSnapshot(n *Inode) (is bool) {
	if t.versions == nil {
		return false
	}
	m := t.versions.catalog.newest(n.Account)
	if m.index == 0 || n.Change < m.index && n.Nlink > 0 {
		return m.index > 0
	}
	t.fail(t.scan(versionsOf(t.half, m.account, keyOf(t.half, kInode).ino(n.Inode)[1:]), nil, func(_, _ []byte) (bool, error) {
		is = true
		return false, nil
	}))
	return is
}

// versionsStep is how many versions one DropVersions processes, which takes a few milliseconds.
const versionsStep = 256

// drop processes some versions of an account's oldest removed snapshot. The preceding snapshot inherits those that it
// sees, and the others are deleted. The removed snapshot is forgotten when it has no versions left. Until then it may
// get new ones.
func (vs *versions) drop(t *Tx, account rfs.InodeID) *metapb.Response {
	all := vs.catalog.sets[account].GetAll()
	i := slices.IndexFunc(all, (*metapb.Snapshot).GetRemoved)
	if i < 0 {
		return &metapb.Response{}
	}
	s, before := all[i], moment{account: account}
	if i > 0 {
		before.index = all[i-1].GetIndex()
	}
	var subjects [][]byte
	t.fail(t.scan(listOf(t.half, s.GetIndex()), listOf(t.half, s.GetIndex()).bytes(s.GetCursor()), func(k, _ []byte) (bool, error) {
		subjects = append(subjects, slices.Clone(k[8:]))
		return len(subjects) < versionsStep, nil
	}))
	for _, subject := range subjects {
		vs.handOn(t, moment{account, s.GetIndex()}, before, subject)
	}
	switch {
	case len(subjects) == versionsStep:
		s.Cursor = subjects[len(subjects)-1]
	case s.Cursor != nil:
		s.Cursor = nil
	default:
		vs.catalog.forget(account, i)
	}
	vs.catalog.touch(t, account)
	return &metapb.Response{}
}

// handOn moves a version to the preceding snapshot if it is visible there, and otherwise deletes it.
func (vs *versions) handOn(t *Tx, from, before moment, subject []byte) {
	kept := t.read(versionKey(t.half, from, subject))
	if t.delVersion(from, subject); len(kept) == 0 {
		return
	}
	seen := before.index > 0 && t.read(versionKey(t.half, before, subject)) == nil
	if seen && subject[0] == kInode {
		n, err := decodeNode(inoAt(subject[1:]), kept[1:])
		t.fail(err)
		seen = n.Change < before.index
	}
	if seen {
		t.putVersion(before, subject, kept)
	} else if kept[0] != 0 {
		vs.refer(t, from.account, subject, kept[1:], -1)
	}
}
