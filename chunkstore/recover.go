package chunkstore

import (
	"errors"
	"fmt"
	"slices"

	"rfs"
)

// recover makes the store ready after it was closed or has crashed. The steps are:
//
//	replay the log
//	fill the allocator
//	hold or condemn the superseded versions; verify the payloads that no Sync has covered
//	drop the versions that are corrupt, and count the open
//	make a checkpoint
//
// Format 1 has no log and no checkpoints. It scans the whole index, as does a store that is not converted yet. A crash
// before the corrupt versions are dropped repeats their verification.
func (s *Store) recover() (err error) {
	var deferred []change
	j := s.journal.Load()
	if j != nil {
		if deferred, err = s.replay(j); err != nil {
			return badIndex(s.o.Dir, err)
		}
	}
	rc := indexRecovery{s: s, flushed: map[uint32]bool{}}
	if err := rc.run(slices.Concat(deferred...)); err != nil {
		return badIndex(s.o.Dir, err)
	}
	// The upper half of a seq counts opens. A seq is therefore never reused, even if a crash lost a version's index
	// entry but left its header or checksums.
	s.opens = rc.last>>32 + 1
	s.recovery.OldCopy = s.opens <= s.o.Opens
	s.seq.Store(s.opens << 32)
	s.checkpoints.lastOld = s.seq.Load()
	if err := s.loadChanges(&rc.lost, rc.synced); err != nil {
		return badIndex(s.o.Dir, err)
	}
	rc.lost.set(syncedKey, be.AppendUint64(nil, s.seq.Load()))
	return diskError("open target "+s.o.Dir, s.resume(j, deferred, &rc))
}

// resume makes the result of a recovery durable. The log goes on in a new generation, because the last one may have
// stray pages after its end.
func (s *Store) resume(j *journal, deferred []change, rc *indexRecovery) error {
	if err := s.syncNames(); err != nil {
		return err
	}
	if len(deferred) == 1 && !s.recovery.Clean && !s.recovery.SameBoot {
		if err := j.clearNext(); err != nil {
			return err
		}
	}
	if len(deferred) > 1 {
		if err := s.retire(j, deferred[0]); err != nil {
			return err
		}
	}
	var last change
	if j != nil {
		last = j.rotate()
	}
	if err := s.apply(rc.lost); err != nil {
		return err
	}
	if err := s.syncChanges(); err != nil {
		return err
	}
	if err := s.freeExtents(rc.unused); err != nil || j == nil {
		return err
	}
	return s.retire(j, last)
}

// syncNames flushes the directories, in which a killed process may just have made or renamed a file.
func (s *Store) syncNames() error {
	if s.recovery.Clean {
		return nil
	}
	return errors.Join(s.o.FS.SyncDir(s.o.Dir), s.o.FS.SyncDir(s.path(segmentsDir)))
}

func (s *Store) readSynced() (uint64, error) { return s.readNumber(syncedKey) }

// readNumber returns the value of an index key, or 0 if there is none.
func (s *Store) readNumber(key []byte) (uint64, error) {
	v, err := s.get(key)
	if v == nil {
		return 0, err
	}
	if len(v) != 8 {
		return 0, fmt.Errorf("index key %q has %d bytes", key, len(v))
	}
	return be.Uint64(v), nil
}

// An indexRecovery is one pass through the versions that Open must look at.
type indexRecovery struct {
	s       *Store
	synced  uint64          // the data of versions up to this seq is durable
	last    uint64          // the highest seq seen
	flushed map[uint32]bool // the segments that onDisk has flushed
	used    usedRuns        // the extents of the surviving versions; nil unless the whole index is scanned
	lost    change          // drops the other versions
	unused  []drop          // their extents, if the allocator counts them as used
	w       scratch
}

// run recovers the state in memory from the index. logged has the deferred ops since the last checkpoint.
func (rc *indexRecovery) run(logged change) (err error) {
	s := rc.s
	if rc.synced, err = s.readSynced(); err != nil {
		return err
	}
	if s.recovery.Clean && rc.synced < s.closedAt { // a log that was cut short looks like one after a crash
		return fmt.Errorf("the last changes before %d are missing after %d", s.closedAt, rc.synced)
	}
	if err := s.loadCompleted(); err != nil {
		return err
	}
	rc.last, s.unsettled.clock = rc.synced, s.checkpoints.last.Clock
	if s.hasFreeLists() {
		err = rc.recent(logged)
	} else {
		err = rc.all()
	}
	s.recovery.Clock = s.unsettled.clock
	return errors.Join(err, s.loadFloors())
}

// hasFreeLists reports whether the free lists in the index account for all versions.
func (s *Store) hasFreeLists() bool { return s.journal.Load() != nil && !s.Converting() }

// all recovers every shard, and derives the free lists from them.
func (rc *indexRecovery) all() (failed error) {
	rc.used = usedRuns{}
	for key, recs := range rc.s.shards(nil, &failed) {
		if err := rc.shard(key, recs); err != nil {
			return err
		}
	}
	if failed != nil {
		return failed
	}
	return rc.s.deriveFreeLists(rc.used)
}

// recent recovers the shards that the checkpoint or the log name. All others have only live, complete and durable
// versions.
func (rc *indexRecovery) recent(logged change) error {
	var keys []rfs.ShardKey
	for prefix := range slices.Chunk(rc.s.checkpoints.last.Shards, shardPrefixLen) {
		keys = append(keys, parseShardPrefix(prefix))
	}
	for o := range logged.ops() {
		if o.ofVersion() {
			keys = append(keys, parseShardPrefix(o.key))
		}
	}
	slices.SortFunc(keys, rfs.ShardKey.Compare)
	for _, key := range slices.Compact(keys) {
		if err := rc.s.loadAll(&rc.w, key); err != nil {
			return err
		}
		rc.w.cut() // in the order of the index, because the base may not survive
		if err := rc.shard(key, rc.w.all); err != nil {
			return err
		}
	}
	return rc.s.loadFreeLists(logged)
}

// shard recovers one shard from all its records.
func (rc *indexRecovery) shard(key rfs.ShardKey, recs []record) error {
	s, keep := rc.s, recs[:0]
	for _, r := range recs {
		rc.last = max(rc.last, r.seq())
		ok, err := rc.survives(key, r)
		if err != nil {
			return fmt.Errorf("%v %v %v: %w", key, r.tag(), r.kind(), err)
		}
		// A lost version counts as unsettled, so that a checkpoint names its shard until it is dropped.
		s.unsettled.note(versionKey(key, r.tag(), r.kind()), ok && r.complete())
		if !ok {
			rc.drop(key, r)
			s.forgetComplete(&rc.lost, r.tag(), keep)
			continue
		}
		if keep = append(keep, r); rc.used != nil {
			rc.used.add(r.extent())
		}
	}
	if len(keep) == 0 && len(recs) > 0 {
		rc.lost.delete(appendSlotKey(nil, recs[0].pool(), recs[0].slot(), key))
	}
	n := moveSupersededFirst(keep)
	if b := base(keep[n:]); b != nil {
		s.supersede(key, keep[:n], b.tag())
	}
	return nil
}

func (rc *indexRecovery) drop(key rfs.ShardKey, r record) {
	rc.lost.deleteVersion(key, r)
	if rc.used == nil {
		rc.unused = append(rc.unused, drop{ext: r.extent().Clone()})
	}
	rc.s.recovery.Lost++
	rc.s.log.Warn("version lost in the crash", "key", key, "tag", r.tag(), "kind", r.kind(), "state", r.state())
}

// survives reports whether the payload of r is on the disk. It also rewrites the header if that may have been lost.
func (rc *indexRecovery) survives(key rfs.ShardKey, r record) (bool, error) {
	s, e := rc.s, r.extent()
	if err := s.checkExtent(e); err != nil || e.First.Len == 0 {
		return true, err
	}
	if s.recovery.Clean || r.seq() <= rc.synced {
		if s.segment(e.Segment).headCut {
			return true, s.writeHeader(&rc.w, key, r)
		}
		return true, nil
	}
	s.recovery.Verified++
	if !rc.onDisk(key, r) {
		return false, nil
	}
	return true, s.writeHeader(&rc.w, key, r)
}

// onDisk reports whether the payload of r has reached the disk.
//
// Reading through the page cache proves nothing, even if the machine has not restarted. Linux reports a failed
// write-back once, to the next caller that syncs the file, and marks the pages clean. They keep the right bytes until
// they are evicted, but are never written. So onDisk syncs each segment first, which writes the pages that are still
// dirty, and then reads with O_DIRECT.
func (rc *indexRecovery) onDisk(key rfs.ShardKey, r record) bool {
	s, g := rc.s, rc.s.segment(r.extent().Segment)
	if !rc.flushed[g.id] {
		rc.flushed[g.id] = true
		for _, f := range g.files() {
			err := f.buffered.Sync()
			if err == nil {
				continue
			}
			s.log.Error("disk has lost writes from before the crash", "file", f.name, "err", err)
			if s.journal.Load() != nil {
				f.flushErr = err // the restored copies may be among them, so the log must stay
			}
		}
	}
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	err := s.checkStored(key, r, *buf)
	if err != nil && !errors.Is(err, rfs.ErrCorrupt) {
		s.log.Error("cannot read a version written before the crash: it is dropped", "key", key, "err", err)
	}
	return err == nil
}
