package chunkstore

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/base/pause"
)

// Upgrade gives the store format 2, which releases up to 0.3 cannot open. It does nothing if the store has that format.
// Other calls may run meanwhile; changes wait for some flushes. The versions of format 1 are then converted in the
// background, where they are.
func (s *Store) Upgrade() error {
	s.checkpoints.turn <- struct{}{}
	defer func() { <-s.checkpoints.turn }()
	if err := s.usable(); err != nil || s.journal.Load() != nil {
		return err
	}
	// Format 1 ignores the new files, so a failure or crash here changes nothing.
	if err := s.createSums(); err != nil {
		return err
	}
	j, err := s.createJournal(firstCheckpoint.Log)
	if err != nil {
		return diskError("upgrade target "+s.o.Dir, err)
	}
	if err := s.switchFormat(j); err != nil {
		if s.journal.Load() == nil {
			err = errors.Join(err, j.close())
		}
		return err
	}
	s.log.Info("target has format 2: its index is converted in the background")
	pause.Signal(s.checkpoints.due)
	return nil
}

func (s *Store) createSums() error {
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	if s.sums != nil {
		return s.roomToConvert(0)
	}
	_ = s.o.FS.Remove(s.path(sumsName)) // an interrupted upgrade may have left one for fewer segments
	if err := s.roomToConvert(s.sumsOffset(uint32(len(*s.segs.Load())))); err != nil {
		return err
	}
	return s.openSums()
}

// roomToConvert returns an error unless the disk can spare n bytes. The upgrade and the conversion can wait, but a store
// without room for its log and index can neither serve nor be opened.
func (s *Store) roomToConvert(n int64) error {
	u, err := s.o.FS.Usage(s.o.Dir)
	if lack := n + s.o.MinAvail/2 - u.Avail; err == nil && s.o.MinAvail >= 0 && lack > 0 {
		return fmt.Errorf("target %s: format 2 needs %d more bytes on the disk: %w: free some, or drain the target", s.o.Dir, lack, rfs.ErrNoSpace)
	}
	return diskError("convert target "+s.o.Dir, err)
}

// switchFormat makes the index and the headers durable, and sends all later changes to the log. The headers stay as they
// are from then on.
func (s *Store) switchFormat(j *journal) error {
	s.flushing <- struct{}{}
	defer func() { <-s.flushing }()
	s.barrier.Lock()
	defer s.barrier.Unlock()
	round := s.beginFlush()
	if err := s.finishFlush(round, s.forget); err != nil {
		return err
	}
	if err := syncFiles(s.dirty.take()); err != nil { // the headers that the flush has voided
		return s.failWith("flush", err)
	}
	id := s.id
	id.Format = newestFormat
	if err := writeIdentity(s.o, id); err != nil {
		return s.failWith("upgrade", err) // the directory may have either format
	}
	s.checkpoints.last, s.checkpoints.lastOld = firstCheckpoint, s.seq.Load()
	s.checkpoints.converting.Store(true)
	s.journal.Store(j)
	s.allocMu.Lock()
	s.alloc.SetAligned(false)
	s.allocMu.Unlock()
	_, err := s.db.AsyncFlush() // Pebble begins a new log of its own, which is discarded
	return s.failWith("upgrade", err)
}

// The conversion stores each version again by a logged change, which carries it into the catalog and the stored free
// lists. It also runs after a Rebuild. convertedKey has the key prefix of the next shard, and at last conversionDone.

// convertStep is how many shards the checkpointer converts between two pauses. Versions that need no conversion count
// as a shard for each skipsPerShard of them, so that the conversion overtakes any writers.
const (
	convertStep   = 256
	skipsPerShard = 32
)

var conversionDone = []byte("done")

func (s *Store) loadConversion() error {
	next, err := s.get(convertedKey)
	s.checkpoints.converting.Store(!slices.Equal(next, conversionDone))
	return err
}

// Converting reports whether the background work after Upgrade or Rebuild is still going on. Until its end, Open scans
// the whole index.
func (s *Store) Converting() bool { return s.checkpoints.converting.Load() }

// convert converts the next n shards. Only one call may run at a time.
func (s *Store) convert(n int) (failed error) {
	if err := s.roomToConvert(0); err != nil {
		return err
	}
	from, err := s.get(convertedKey)
	if err != nil {
		return badIndex(s.o.Dir, err)
	}
	var done, r []byte // the prefix of the last converted shard, and the current record
	var key rfs.ShardKey
	budget := n * skipsPerShard
	for k, v := range s.entries(versionsFrom(from), &failed) {
		if key, r, err = appendEntry(r[:0], k, v); err != nil {
			return badIndex(s.o.Dir, err)
		}
		switch prefix := k[:shardPrefixLen]; {
		case slices.Equal(prefix, done):
			continue
		case budget <= 0 && !slices.Equal(prefix, from):
			return s.setConverted(prefix)
		case record(r).seq() > s.checkpoints.lastOld:
			budget--
			continue
		}
		done, budget = append(done[:0], k[:shardPrefixLen]...), budget-skipsPerShard
		if err := s.convertShard(key); err != nil {
			return err
		}
	}
	if failed != nil {
		return badIndex(s.o.Dir, failed)
	}
	return s.endConversion()
}

func (s *Store) setConverted(next []byte) error {
	var c change
	c.set(convertedKey, next)
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	return s.apply(c)
}

func (s *Store) convertShard(key rfs.ShardKey) error {
	defer s.lockKey(key).Unlock()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if err := s.loadAll(w, key); err != nil {
		return err
	}
	c := w.newChange()
	var unused []drop
	for _, r := range w.live {
		if e := r.extent(); r[0] != recPacked {
			end := e.First.End()
			e.First.Len = uint32(rfs.Blocks(0, r.payload()))
			if rest := (space.Run{Start: e.First.End(), Len: end - e.First.End()}); rest.Len > 0 {
				unused = append(unused, drop{ext: space.Extent{Segment: e.Segment, First: rest}})
				c.blocks(opFree, unused[len(unused)-1].ext)
			}
			r = r.toFormat2(e)
			if err := s.storeSums(c, key, r); err != nil {
				return err
			}
		}
		c.setVersion(key, r)
		c.blocks(opTake, r.extent())
	}
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	for _, r := range w.superseded { // these keep their form, because the lists of drops have their extents
		if s.awaitsDrop(key, r) {
			c.setVersion(key, r)
			c.blocks(opTake, r.extent())
		}
	}
	if err := s.applyToShard(key, *c); err != nil {
		return err
	}
	s.queueDrops(unused...)
	return nil
}

// endConversion removes the headers once the catalog has all versions. The catalog keeps its history until then,
// because only that says which headers are obsolete.
func (s *Store) endConversion() error {
	if segs := *s.segs.Load(); len(segs) > 0 {
		if err := s.checkpoint(); err != nil {
			return err
		}
		for _, g := range segs {
			_ = g.head.close() // it was flushed by the upgrade
			if err := s.o.FS.Remove(s.path(headName(g.id))); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return diskError("convert", err)
			}
		}
		if err := s.o.FS.SyncDir(s.path(segmentsDir)); err != nil {
			return diskError("convert", err)
		}
	}
	if err := s.setConverted(conversionDone); err != nil {
		return err
	}
	s.checkpoints.converting.Store(false)
	s.log.Info("target is converted to format 2")
	return nil
}
