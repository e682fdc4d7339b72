package chunkstore

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/internal/vfs"
)

// recover reads the whole index. It rebuilds the free lists, loads the floors, and holds or condemns superseded
// versions. After an unclean shutdown it also verifies the payload of each version written since the last Sync, and
// drops the corrupt ones.
func (s *Store) recover() error {
	synced, err := s.readSynced()
	if err == nil && s.recovery.Clean && synced < s.closedAt { // Pebble does not notice a truncated log
		err = fmt.Errorf("the last changes before %d are missing after %d", s.closedAt, synced)
	}
	if err != nil {
		return badIndex(s.o.Dir, err)
	}
	rec := indexRecovery{s: s, synced: synced, last: synced, batch: s.db.NewBatch(), verifier: diskVerifier{s: s, direct: map[uint32]vfs.File{}}}
	defer func() { rec.batch.Close(); rec.verifier.close() }()
	if err := rec.versions(); err != nil {
		return badIndex(s.o.Dir, err)
	}
	if err := errors.Join(s.loadFloors(), s.loadCompleted()); err != nil {
		return badIndex(s.o.Dir, err)
	}
	// The upper half of a seq counts opens. A seq is therefore never reused, even if a crash lost a version's index
	// entry but left its header.
	s.opens = rec.last>>32 + 1
	s.recovery.OldCopy = s.opens <= s.o.Opens
	s.seq.Store(s.opens << 32)
	_ = rec.batch.Set(syncedKey, be.AppendUint64(nil, s.seq.Load()), nil)
	if err := s.db.Apply(rec.batch, pebble.Sync); err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	return s.usable()
}

func (s *Store) readSynced() (uint64, error) {
	v, c, err := s.db.Get(syncedKey)
	if errors.Is(err, pebble.ErrNotFound) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	defer c.Close()
	if len(v) != 8 {
		return 0, fmt.Errorf("index key %q has %d bytes", syncedKey, len(v))
	}
	return be.Uint64(v), nil
}

// An indexRecovery is one pass through the versions of the index.
type indexRecovery struct {
	s        *Store
	synced   uint64 // the data of versions up to this seq is durable
	last     uint64 // the highest seq seen
	verifier diskVerifier
	batch    *pebble.Batch
	w        scratch
}

func (rc *indexRecovery) versions() (failed error) {
	for key, recs := range rc.s.shards(nil, &failed) {
		if err := rc.shard(key, recs); err != nil {
			return err
		}
	}
	return failed
}

// shard recovers one shard from all its records.
func (rc *indexRecovery) shard(key rfs.ShardKey, recs []record) error {
	s, slot := rc.s, appendSlotKey(nil, recs[0].pool(), recs[0].slot(), key)
	keep := recs[:0]
	for _, r := range recs {
		rc.last = max(rc.last, r.seq())
		ok, err := rc.survives(key, r)
		if err != nil {
			return err
		}
		if !ok {
			_ = rc.batch.Delete(appendVersionKey(nil, key, r.tag(), r.kind()), nil)
			s.recovery.Lost++
			s.log.Warn("version lost in the crash", "key", key, "tag", r.tag(), "kind", r.kind(), "state", r.state())
			continue
		}
		if err := s.alloc.markUsed(r.extent()); err != nil {
			return fmt.Errorf("extent of %v %v %v: %w", key, r.tag(), r.kind(), err)
		}
		s.recovery.Clock = max(s.recovery.Clock, r.tag().HLC)
		keep = append(keep, r)
	}
	if len(keep) == 0 {
		_ = rc.batch.Delete(slot, nil)
		return nil
	}
	n := moveSupersededFirst(keep)
	if b := base(keep[n:]); b != nil {
		s.supersede(key, keep[:n], b.tag())
	}
	return nil
}

// survives reports whether the payload of r is on the disk. It also rewrites the header if that may have been lost.
func (rc *indexRecovery) survives(key rfs.ShardKey, r record) (bool, error) {
	if e := r.extent(); rc.s.recovery.Clean || r.seq() <= rc.synced {
		if segs := *rc.s.segs.Load(); int(e.seg) < len(segs) && segs[e.seg].headCut {
			return true, rc.s.writeHeader(&rc.w, key, r)
		}
		return true, nil
	}
	rc.s.recovery.Verified++
	if int(r.extent().seg) >= len(*rc.s.segs.Load()) || !rc.verifier.onDisk(key, r) {
		return false, nil
	}
	return true, rc.s.writeHeader(&rc.w, key, r)
}

func (s *Store) loadFloors() (failed error) {
	for k, v := range s.entries(ofKind(keyFloor), &failed) {
		if len(k) != 13 || len(v) != rfs.TagSize {
			return fmt.Errorf("index key %x with %d bytes is no floor", k, len(v))
		}
		inode := rfs.InodeID(be.Uint64(k[1:]))
		s.floors[inode] = append(s.floors[inode], floor{stripe: be.Uint32(k[9:]), tag: rfs.GetTag(v)})
	}
	return failed
}
