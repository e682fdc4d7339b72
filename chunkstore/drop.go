package chunkstore

import (
	"fmt"

	"rfs"
)

// Abort drops a Prepared version. A missing version is not an error. For a Complete version it returns rfs.ErrInvalid.
func (s *Store) Abort(key rfs.ShardKey, tag rfs.Tag, kind Kind) error {
	complete := false
	err := s.dropWhere(key, func(r, _ record) bool {
		if r.tag() != tag || r.kind() != kind {
			return false
		}
		complete = r.complete()
		return !complete
	})
	if complete {
		return fmt.Errorf("chunkstore: abort %v %v %v: is complete: %w", key, tag, kind, rfs.ErrInvalid)
	}
	return err
}

// dropWhere drops the versions of a shard for which match returns true. match is passed each record and the shard's
// base, which may be nil. Unlike superseded versions, dropped ones leave the index at once. The next Sync frees their
// extents.
func (s *Store) dropWhere(key rfs.ShardKey, match func(r, base record) bool) error {
	return s.undoWhere(key, func(record) bool { return false }, match)
}

// undoWhere is dropWhere that also forgets that the undone writes were complete.
func (s *Store) undoWhere(key rfs.ShardKey, undone func(record) bool, match func(r, base record) bool) error {
	if err := s.awaitLog(); err != nil {
		return err
	}
	defer s.lockKey(key).Unlock()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if err := s.loadAll(w, key); err != nil {
		return err
	}
	c := w.newChange()
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	n := 0
	w.freed, w.kept = w.freed[:0], w.kept[:0]
	for i, r := range w.all {
		if i < len(w.superseded) && !s.awaitsDrop(key, r) {
			continue // a Sync has dropped it since it was loaded, and its blocks may have a new owner
		}
		if !match(r, base(w.live)) {
			w.kept = append(w.kept, r)
			continue
		}
		c.deleteVersion(key, r)
		n++
		if i >= len(w.superseded) || s.forgetHeld(key, r) { // a condemned version's extent is queued already
			w.freed = append(w.freed, drop{ext: r.extent().Clone()})
		}
	}
	if n == 0 {
		return nil
	}
	for _, r := range w.all {
		if undone(r) {
			s.forgetComplete(c, r.tag(), w.kept)
		}
	}
	if len(w.kept) == 0 {
		w.key = appendSlotKey(w.key[:0], w.all[0].pool(), w.all[0].slot(), key)
		c.delete(w.key)
	}
	if err := s.changeShard(key, w.all[0], c); err != nil {
		return err
	}
	s.queueDrops(w.freed...)
	if len(w.superseded) > 0 {
		for _, r := range w.kept[moveSupersededFirst(w.kept):] {
			s.forgetHeld(key, r) // r is live again if the version that superseded it was dropped
		}
	}
	s.stats.drops.Add(int64(n))
	return nil
}

// Drop drops a version whatever its state, because the other targets of the slot have dropped it. If the version was a
// base, the held versions that it superseded become visible again, and the condemned ones are dropped too. A missing
// version is not an error.
func (s *Store) Drop(key rfs.ShardKey, tag rfs.Tag, kind Kind) error {
	return s.undoWhere(key, func(r record) bool { return r.tag() == tag }, func(r, b record) bool {
		if r.tag() == tag && r.kind() == kind {
			return true
		}
		below := b != nil && (r.tag().Less(b.tag()) || r.tag() == b.tag() && r.kind() == Partial)
		return below && kind == Full && b.tag() == tag && !s.isHeld(key, r)
	})
}

// DropShard drops all versions of a shard.
func (s *Store) DropShard(key rfs.ShardKey) error {
	return s.undoWhere(key, record.complete, func(_, _ record) bool { return true })
}
