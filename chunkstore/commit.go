package chunkstore

import (
	"fmt"
	"slices"

	"rfs"
)

// Commit marks a version Complete. A Full version then supersedes all older versions, which are held (see
// Options.Hold) or freed by the next Sync. Commit returns rfs.ErrNotFound if there is no such version, and nil if the
// version is already complete or superseded.
func (s *Store) Commit(key rfs.ShardKey, tag rfs.Tag, kind Kind) error {
	if err := s.usable(); err != nil {
		return err
	}
	defer s.lockKey(key).Unlock()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if err := s.loadFor(w, key, tag, kind); err != nil {
		return err
	}
	r := find(w.live, tag, kind)
	if r == nil {
		if b := base(w.live); b != nil && !b.tag().Less(tag) {
			return nil
		}
		return fmt.Errorf("chunkstore: commit %v %v %v: %w", key, tag, kind, rfs.ErrNotFound)
	}
	if r.complete() {
		return nil
	}
	r.setState(Complete)
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	if err := s.patchHeader(r.extent(), 4, completeMark); err != nil {
		return err
	}
	c := w.newChange()
	c.setVersion(key, r)
	if !r.fold() { // its tag names no write
		s.noteComplete(c, tag)
	}
	if err := s.changeShard(key, r, c); err != nil {
		return err
	}
	if kind == Full {
		s.supersede(key, w.live, tag)
	}
	s.stats.commits.Add(1)
	return nil
}

// supersede retires the records in recs that are replaced by the complete Full version with this tag. None of recs may
// be retired already. The records are held if Options.Hold is set, and condemned otherwise. Readers ignore them from
// now on, but the index keeps them until the new version is durable, because a crash could still lose it.
func (s *Store) supersede(key rfs.ShardKey, recs []record, tag rfs.Tag) {
	for _, r := range recs {
		if r.tag().Less(tag) || r.tag() == tag && r.kind() == Partial {
			d := drop{r.extent().Clone(), versionKey(key, r.tag(), r.kind())}
			if s.o.Hold {
				s.holdVersion(d, r)
			} else {
				s.queueDrops(d)
			}
		}
	}
}

// Retag changes the tag of a shard's Prepared versions from old to tag. It also succeeds if they already have the new
// tag. It returns rfs.ErrNotFound if there is no such version, perhaps because a complete Full version superseded it.
// The caller must then Put it again.
func (s *Store) Retag(key rfs.ShardKey, old, tag rfs.Tag) error {
	if tag.IsZero() {
		return fmt.Errorf("chunkstore: retag %v %v: to the zero tag: %w", key, old, rfs.ErrInvalid)
	}
	return s.againAfterSync(func() error { return s.retag(key, old, tag) })
}

func (s *Store) retag(key rfs.ShardKey, old, tag rfs.Tag) error {
	if err := s.usable(); err != nil {
		return err
	}
	defer s.lockKey(key).Unlock()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if err := s.loadFromTag(w, key, slices.MinFunc([]rfs.Tag{old, tag}, rfs.Tag.Compare)); err != nil {
		return err
	}
	if b := base(w.live); b != nil && !b.tag().Less(tag) {
		return fmt.Errorf("chunkstore: retag %v %v to %v: below %v: %w", key, old, tag, b.tag(), rfs.ErrStaleTag)
	}
	c := w.newChange()
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	if err := s.aboveFloor(key, tag); err != nil {
		return err
	}
	found := false
	for _, r := range w.live {
		found = found || r.tag() == tag
		if r.tag() != old || r.complete() || find(w.live, tag, r.kind()) != nil {
			continue
		}
		found = true
		if s.isCondemned(key, tag, r.kind()) {
			return errPending
		}
		w.key = appendVersionKey(w.key[:0], key, old, r.kind())
		c.delete(w.key)
		r.setTag(tag)
		if s.hasHeaders() { // so that Open rewrites the header after a crash
			r.setSeq(s.seq.Add(1))
		}
		if err := s.writeHeader(w, key, r); err != nil {
			return err
		}
		c.setVersion(key, r)
	}
	if !found {
		return fmt.Errorf("chunkstore: retag %v %v to %v: %w", key, old, tag, rfs.ErrNotFound)
	}
	if len(*c) == 0 {
		return nil
	}
	return s.changeShard(key, w.live[0], c)
}
