package chunkstore

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
)

const (
	newIndexDir = "index.new"
	oldIndexDir = "index.old"
)

// Rebuild recreates a target's index from the catalog and the log, or in format 1 from the extent headers. No process
// may have the target open. The steps are:
//
//	scan the headers, if there are any; of two that overlap, or have the same version, the higher seq wins
//	write the records to index.new; in format 1 read and check all payloads, unless no crash can have lost any
//	in format 2 replay the catalog and the log on top of them (history.go)
//	ask for a scrub
//	rename index to index.old and index.new to index; remove index.old
//
// Versions that were dropped shortly before a crash may reappear, and the floors of Trims are lost. So the store
// counts as unclean, and the daemon compares it with its peers before serving it. The scrub later verifies the
// payloads that Rebuild has not read.
func Rebuild(ctx context.Context, o Options, progress func(done, total int64)) (_ *Report, err error) {
	s := newStore(o.withDefaults())
	defer func() { err = errors.Join(err, s.closeOffline()) }()
	if err := s.openDir(); err != nil {
		return nil, err
	}
	if err := s.openSegments(true); err != nil {
		return nil, err
	}
	if err := s.unmarkClean(); err != nil {
		return nil, diskError("rebuild", err)
	}
	if err := s.removeIndex(newIndexDir); err != nil {
		return nil, diskError("rebuild", err)
	}
	if err := s.o.FS.Mkdir(s.path(newIndexDir)); err != nil {
		return nil, diskError("rebuild", err)
	}
	if err := s.openIndex(newIndexDir, true); err != nil {
		return nil, diskError("rebuild", err)
	}
	b := &rebuilder{checker: checker{s: s, o: CheckOptions{Progress: progress}, rep: s.newReport(), ctx: ctx}}
	if err := b.run(); err != nil {
		return b.rep, err
	}
	err = s.db.Close()
	s.db = nil
	if err == nil {
		err = s.askScrub()
	}
	if err == nil {
		err = s.swapIndex()
	}
	return b.rep, diskError("rebuild", err)
}

// unmarkClean durably removes the mark of a clean close, if there is one.
func (s *Store) unmarkClean() error {
	if _, err := s.o.FS.Stat(s.path(cleanName)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := s.o.FS.Remove(s.path(cleanName)); err != nil {
		return err
	}
	return s.o.FS.SyncDir(s.o.Dir)
}

func (s *Store) removeIndex(dir string) error {
	if _, err := s.o.FS.Stat(s.path(dir)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return s.o.FS.Pebble().RemoveAll(s.path(dir))
}

// swapIndex replaces index by index.new. A crash between the two renames leaves no
// index: Open refuses that, and Rebuild starts again.
func (s *Store) swapIndex() error {
	if err := s.setIndexAside(); err != nil {
		return err
	}
	if err := s.o.FS.Rename(s.path(newIndexDir), s.path(indexDir)); err != nil {
		return err
	}
	if err := s.o.FS.SyncDir(s.o.Dir); err != nil {
		return err
	}
	return s.removeIndex(oldIndexDir)
}

// setIndexAside renames index, if it exists, to index.old.
func (s *Store) setIndexAside() error {
	if err := s.removeIndex(oldIndexDir); err != nil {
		return err
	}
	if err := s.o.FS.Rename(s.path(indexDir), s.path(oldIndexDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return s.o.FS.SyncDir(s.o.Dir)
}

type rebuilder struct {
	checker
	last uint64 // the payloads up to this seq are durable
}

// A foundVersion is a record that Rebuild has found intact.
type foundVersion struct {
	key rfs.ShardKey
	rec record
}

func (b *rebuilder) run() error {
	withHeads := slices.DeleteFunc(slices.Clone(*b.s.segs.Load()), func(g *segment) bool { return g.head == nil })
	b.total = int64(len(withHeads)) * int64(b.s.segmentBlocks()) * slotSize
	b.last = b.s.o.Opens << 32 // so that the next Open does not mistake the directory for an old copy
	for _, g := range withHeads {
		found, err := b.scan(g)
		if err != nil {
			return err
		}
		for i := range found {
			if err := b.add(found[i].key, found[i].rec); err != nil {
				return err
			}
		}
	}
	if b.s.id.Format > 1 {
		if err := b.replayHistory(); err != nil {
			return diskError("rebuild", err)
		}
	}
	var failed error
	for key, recs := range b.s.shards(nil, &failed) {
		b.rep.count(recs)
		c := b.w.newChange()
		for _, r := range recs {
			c.set(appendSlotKey(nil, r.pool(), r.slot(), key), nil)
		}
		if err := cmp.Or(b.s.writeIndex(*c), b.ctx.Err()); err != nil {
			return diskError("rebuild", err)
		}
	}
	if failed != nil {
		return diskError("rebuild", failed)
	}
	for _, g := range withHeads { // a killed process may have left bytes in the page cache
		if err := syncFiles(g.files()); err != nil {
			return diskError("rebuild", err)
		}
	}
	if err := b.s.db.Set(syncedKey, be.AppendUint64(nil, b.last), pebble.Sync); err != nil {
		return diskError("rebuild", err)
	}
	return b.s.usable()
}

// scan returns the live headers of a segment.
func (b *rebuilder) scan(g *segment) ([]foundVersion, error) {
	var all []foundVersion
	err := b.s.eachHeader(g, b.progress, func(block uint32, head []byte) error {
		target, key, r, err := parseHeader(slices.Clone(head))
		switch {
		case err != nil:
			b.rep.problem(&b.rep.BadHeaders, "extent header at block %d of segment %d: %v", block, g.id, err)
		case target != b.s.id.Target:
			b.rep.problem(&b.rep.BadHeaders, "extent header at block %d of segment %d: belongs to target %v", block, g.id, target)
		case r.extent().Segment != g.id || r.extent().First.Start != block || b.s.checkExtent(r.extent()) != nil:
			b.rep.problem(&b.rep.BadHeaders, "extent header at block %d of segment %d: belongs to block %d of segment %d", block, g.id, r.extent().First.Start, r.extent().Segment)
		default:
			all = append(all, foundVersion{key: key, rec: r})
			b.last = max(b.last, r.seq())
		}
		return nil
	})
	live, _ := b.disjoint(all)
	return live, err
}

// disjoint sorts out the versions of one segment. If two extents overlap, the one with the higher seq is live, because
// blocks are reused only after their previous version was durably deleted.
func (b *rebuilder) disjoint(all []foundVersion) (live, stale []foundVersion) {
	slices.SortFunc(all, func(x, y foundVersion) int { return cmp.Compare(y.rec.seq(), x.rec.seq()) })
	used := b.s.newBitset()
	for _, v := range all {
		if used.overlaps(v.rec.extent()) {
			stale = append(stale, v)
		} else {
			used.add(v.rec.extent())
			live = append(live, v)
		}
	}
	b.rep.Stale += len(stale)
	return live, stale
}

// add puts a version into the new index, unless its payload is bad, or the index has
// it already with a higher seq.
func (b *rebuilder) add(key rfs.ShardKey, r record) error {
	s := b.s
	if s.id.Format == 1 && !s.recovery.Clean && !s.recovery.SameBoot {
		buf := payloads.Get().(*[]byte)
		err := s.readPayload(key, r, *buf)
		payloads.Put(buf)
		if err != nil {
			b.rep.problem(&b.rep.Dropped, "dropped: %v", err)
			return b.progress(int64(r.payload()))
		}
		if err := b.progress(int64(r.payload())); err != nil {
			return err
		}
	}
	k := appendVersionKey(nil, key, r.tag(), r.kind())
	if v, c, err := s.db.Get(k); err == nil {
		old, perr := parseRecord(v)
		older := perr == nil && old.seq() > r.seq()
		c.Close()
		b.rep.Stale++
		if older {
			return nil
		}
	} else if !errors.Is(err, pebble.ErrNotFound) {
		return diskError("rebuild", err)
	}
	return diskError("rebuild", s.db.Set(k, r, pebble.NoSync))
}
