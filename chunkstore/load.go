package chunkstore

import (
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
)

// A scratch is the working memory of one call, and is reused through a pool. The first group of fields holds the
// records of one shard, as load read them.
type scratch struct {
	buf        []byte   // the records' bytes, one after the other
	ends       []int    // where each record ends in buf
	all        []record // all that were loaded: superseded, then live
	superseded []record // versions that the base supersedes: each is held or condemned
	live       []record // the base, if there is one, and the versions above it, in order
	fromBase   bool     // loading skipped lower tags, so the index may have older versions
	steps      int      // index entries that load stepped over

	key, rec, head []byte // buffers for encoding an index key, a record and an extent header
	freed          []drop
	change         change
	padded         []byte // the end of a payload, filled up to whole blocks
	kept           []record
	fragments      []fragment
	uncovered      []fragment
	patches        []fragment // fragments of masked segments, newest first
	patch          []byte     // the bytes and the mask of the current patch
	exact          [1]record
	crcs           []uint32

	merged []record // the records that the fragments of a Read refer to
	fetchPlan

	cached, unsummedBase bool   // what beginRead has found
	changes              uint64 // the counter of the shard's guard in the record cache at that time
}

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// newChange returns an empty change, which is valid until the next call.
func (w *scratch) newChange() *change {
	w.change = w.change[:0]
	return &w.change
}

// load reads the records of a shard from the index into w: the base, the versions above it, and maybe some that the
// base supersedes.
func (s *Store) load(w *scratch, key rfs.ShardKey) error {
	x := s.bases.of(key)
	w.steps = 0
	tag := x.get(key)
	if !tag.IsZero() {
		if err := s.loadFromTag(w, key, tag); err != nil {
			return err
		}
	}
	if tag.IsZero() || base(w.live) == nil {
		if err := s.loadAll(w, key); err != nil {
			return err
		}
		if !tag.IsZero() {
			x.set(key, rfs.Tag{})
		}
	}
	if b := base(w.live); b != nil && w.steps > len(w.live)+baseSteps {
		x.set(key, b.tag())
	}
	return nil
}

// loadFor loads the records needed to change one version. For an overlay it skips the records with lower tags, so that
// the cost of a write does not grow with the number of older overlays. In that case w.live lacks a base that is older
// than tag.
func (s *Store) loadFor(w *scratch, key rfs.ShardKey, tag rfs.Tag, kind Kind) error {
	if kind == Partial {
		return s.loadFromTag(w, key, tag)
	}
	return s.loadUnlessAbsent(w, key)
}

// loadUnlessAbsent is load, but remembers a shard without records until it changes. It is not for a store that is
// being opened, whose index changes behind the cache.
func (s *Store) loadUnlessAbsent(w *scratch, key rfs.ShardKey) error {
	x := s.records.of(key)
	changes, absent := x.isAbsent(key)
	if absent {
		w.buf, w.ends, w.fromBase = w.buf[:0], w.ends[:0], false
		w.split()
		return nil
	}
	err := s.load(w, key)
	if err == nil && len(w.all) == 0 {
		x.noteAbsent(key, changes)
	}
	return err
}

// loadAll loads all of the shard's records from the index.
func (s *Store) loadAll(w *scratch, key rfs.ShardKey) error { return s.loadFromTag(w, key, rfs.Tag{}) }

// loadFromTag loads the shard's records with tag >= from.
func (s *Store) loadFromTag(w *scratch, key rfs.ShardKey, from rfs.Tag) error {
	w.buf, w.ends, w.fromBase = w.buf[:0], w.ends[:0], !from.IsZero()
	w.key = appendVersionKey(w.key[:0], key, from, 0)
	it, err := s.db.NewIter(nil)
	if err != nil {
		return badIndex(s.o.Dir, err)
	}
	for ok := it.SeekPrefixGE(w.key); ok; ok = it.Next() {
		if _, w.buf, err = appendEntry(w.buf, it.Key(), it.Value()); err != nil {
			it.Close()
			return badIndex(s.o.Dir, err)
		}
		w.ends = append(w.ends, len(w.buf))
	}
	st := it.Stats()
	w.steps += st.ForwardStepCount[pebble.InternalIterCall]
	if err := it.Close(); err != nil {
		return badIndex(s.o.Dir, err)
	}
	w.split()
	return nil
}

// split cuts w.buf into records, and divides them into superseded and live ones.
func (w *scratch) split() {
	w.cut()
	n := moveSupersededFirst(w.all)
	w.superseded, w.live = w.all[:n], w.all[n:]
}

// cut sets w.all to the records of w.buf, in the order of the index.
func (w *scratch) cut() {
	w.all = w.all[:0]
	start := 0
	for _, end := range w.ends {
		w.all = append(w.all, record(w.buf[start:end:end]))
		start = end
	}
}

// moveSupersededFirst moves the records that the shard's base supersedes to the front,
// and returns their number. The base is the highest complete Full version; it
// also supersedes a Partial of its own tag, which is folded into it.
func moveSupersededFirst(recs []record) int {
	for b := len(recs) - 1; b >= 0; b-- {
		if base := recs[b]; base.kind() == Full && base.complete() {
			n := b + 1
			for n < len(recs) && recs[n].tag() == base.tag() {
				n++
			}
			copy(recs[b:], recs[b+1:n])
			recs[n-1] = base
			return n - 1
		}
	}
	return 0
}

// base returns the base among a shard's live records, or nil if there is none. The base is always the first record.
func base(recs []record) record {
	if len(recs) > 0 && recs[0].kind() == Full && recs[0].complete() {
		return recs[0]
	}
	return nil
}

// find returns the record of (tag, kind), or nil.
func find(recs []record, tag rfs.Tag, kind Kind) record {
	for _, r := range recs {
		if r.tag() == tag && r.kind() == kind {
			return r
		}
	}
	return nil
}

// findSeq returns the record with a seq, or nil.
func findSeq(recs []record, seq uint64) record {
	for _, r := range recs {
		if r.seq() == seq {
			return r
		}
	}
	return nil
}

// Versions returns the versions of a shard that are not superseded, in the order
// of (Tag, Kind). The base comes first, if there is one: it is the only complete
// Full version among them.
func (s *Store) Versions(key rfs.ShardKey) ([]Version, error) {
	return s.AppendVersions(nil, key)
}

// AppendVersions appends what Versions returns to vs.
func (s *Store) AppendVersions(vs []Version, key rfs.ShardKey) ([]Version, error) {
	return s.AppendVersionsFrom(vs, key, rfs.Tag{})
}

// HasComplete reports whether the shard is known to have a complete version. It stops at the first one.
func (s *Store) HasComplete(key rfs.ShardKey) bool {
	if s.usable() != nil {
		return false
	}
	it, err := s.db.NewIter(nil)
	if err != nil {
		return false
	}
	defer it.Close()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	w.key = appendVersionKey(w.key[:0], key, rfs.Tag{}, 0)
	for ok := it.SeekPrefixGE(w.key); ok && err == nil; ok = it.Next() {
		if _, w.buf, err = appendEntry(w.buf[:0], it.Key(), it.Value()); err == nil && record(w.buf).complete() {
			return true
		}
	}
	return false
}

// AppendVersionsFrom is like AppendVersions, but reads only the versions with tag >= from.
func (s *Store) AppendVersionsFrom(vs []Version, key rfs.ShardKey, from rfs.Tag) ([]Version, error) {
	err := s.usable()
	if err != nil {
		return vs, err
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if from.IsZero() {
		err = s.loadUnlessAbsent(w, key)
	} else {
		err = s.loadFromTag(w, key, from)
	}
	if err != nil {
		return vs, err
	}
	for _, r := range w.live {
		v := r.version()
		if r.sumsUnread() {
			v.store, v.key = s, key
		}
		vs = append(vs, v)
	}
	return vs, nil
}
