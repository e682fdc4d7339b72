package state

import (
	"bytes"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A moment identifies a snapshot for a reader: its account and its Raft index.
type moment struct {
	account rfs.InodeID
	index   uint64
}

// at returns a reader that finds the inodes of a snapshot, and their entries, extended attributes and extents. A nil
// moment is the present.
func (r reader) at(m *moment) reader {
	return reader{r: r.r, half: r.half, moment: m, changes: r.changes}
}

// getAt is get for a reader with a moment.
func (r reader) getAt(k key) ([]byte, error) {
	now := r.at(nil)
	switch kept, err := now.firstVersion(*r.moment, k[1:]); {
	case err != nil || kept.index > 0 && kept.value == nil:
		return nil, err
	case kept.index > 0:
		return r.moment.filter(k, kept.value)
	}
	v, err := now.get(k)
	if err != nil {
		return nil, err
	}
	return r.moment.filter(k, v)
}

// filter returns v, or nil if v is an inode that is not part of the snapshot because it is newer, has no name, or
// belongs to another account or Raft group.
func (m *moment) filter(k key, v []byte) ([]byte, error) {
	if k[1] != kInode || v == nil {
		return v, nil
	}
	n, err := decodeNode(inoAt(k[2:]), v)
	if err != nil || n.Change >= m.index || home(n.Account) != m.account || n.Nlink == 0 || n.isStub() {
		return nil, err
	}
	return v, nil
}

// A version is the value that a key had at the snapshot with the given Raft index. A nil value means that the key did
// not exist.
type version struct {
	index uint64
	value []byte
}

// firstVersion returns the version of a key that a snapshot sees. Its index is 0 if there is none.
func (r reader) firstVersion(m moment, subject []byte) (first version, err error) {
	err = r.scan(append(versionsOf(r.half, m.account, subject), 0), versionKey(r.half, m, subject), func(k, v []byte) (bool, error) {
		of, index := splitVersion(k)
		if len(of) != len(subject) { // the version of a longer name that contains a zero byte
			return true, nil
		}
		if first.index = index; v[0] != 0 {
			first.value = slices.Clone(v[1:])
		}
		return false, nil
	})
	return first, err
}

// scanAt implements scan for a reader with a moment. It merges the current keys with their versions. The prefix must
// lie within the keys of one inode.
func (r reader) scanAt(prefix, start key, f func(k, v []byte) (bool, error)) (err error) {
	of := versionsOf(r.half, r.moment.account, prefix[1:])
	keys, err := r.r.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: prefix.after()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, keys.Close()) }()
	kept, err := r.r.NewIter(&pebble.IterOptions{LowerBound: of, UpperBound: of.after()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, kept.Close()) }()
	keys.SeekGE(start)
	kept.SeekGE(versionsOf(r.half, r.moment.account, start[1:]))
	for more := true; more && err == nil; {
		switch subject := r.moment.seen(kept); {
		case subject == nil && !keys.Valid():
			return nil
		case subject == nil || keys.Valid() && bytes.Compare(keys.Key()[1:], subject) < 0:
			more, err = f(keys.Key()[2:], keys.Value())
			keys.Next()
		default:
			if v := kept.Value(); len(v) > 0 && v[0] != 0 {
				more, err = f(subject[1:], v[1:])
			}
			if keys.Valid() && bytes.Equal(keys.Key()[1:], subject) {
				keys.Next()
			}
			kept.SeekGE(append(versionsOf(r.half, r.moment.account, subject), 1))
		}
	}
	return err
}

// seen moves an iterator over versions to the next one that is not older than the snapshot, and returns its subject,
// or nil.
func (m *moment) seen(kept *pebble.Iterator) []byte {
	for ; kept.Valid(); kept.Next() {
		if subject, index := splitVersion(kept.Key()[2:]); index >= m.index {
			return subject
		}
	}
	return nil
}

// readSnapshot answers a query about a snapshot. It leaves out the names of nested accounts, whose inodes the snapshot
// lacks.
func (s *Machine) readSnapshot(q *metapb.Query) (*metapb.Response, error) {
	s.mu.RLock()
	m, view := s.catalog.momentOf(q.GetSnapshot()), s.view()
	s.mu.RUnlock()
	defer view.Close()
	if m == nil {
		return metapb.Refuse(wire.StatusStale, "the snapshot was removed"), nil
	}
	if op := q.GetReaddir(); op != nil {
		if op.Plus = true; attr.IsGroup(rfs.InodeID(op.GetInode())) {
			return metapb.Refused(wire.StatusInvalid), nil
		}
	}
	rep, err := answerFrom(view.at(m), q)
	if q.GetLookup() != nil && wire.Status(rep.GetStatus()) == wire.StatusStale {
		return metapb.Refused(wire.StatusNotFound), err
	}
	m.present(rep.GetAttr())
	for _, e := range rep.GetEntries() {
		m.present(e.GetAttr())
	}
	return rep, err
}

// present converts the attributes of an inode in a snapshot to the form that clients expect, in which all bytes of an
// unpacked file are extents (getExtents). a may be nil.
func (m *moment) present(a *metapb.Attr) {
	if a == nil {
		return
	}
	a.Change, a.Trims, a.Overwritable, a.Shared = m.index, nil, false, nil
	if a.GetMode()&attr.TypeMask == attr.TypeFile && a.GetPlace() == nil {
		a.Shared = &metapb.Shared{Bytes: a.GetSize(), Version: 1}
	}
}
