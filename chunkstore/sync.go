package chunkstore

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
)

// A syncGroup lets the callers of Sync that arrive during a flush share the next one.
type syncGroup struct {
	mu      sync.Mutex
	next    *syncRound // the round that starts next, or nil if nobody is waiting
	running bool
	idle    sync.WaitGroup
}

type syncRound struct {
	done chan struct{}
	err  error
}

// enter joins the next flush round. If no round is running and lazy is false, it sets lead, and the caller must start
// the rounds.
func (g *syncGroup) enter(lazy bool) (r *syncRound, lead bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.next == nil {
		g.next = &syncRound{done: make(chan struct{})}
	}
	lead = !g.running && !lazy
	if lead {
		g.running = true
		g.idle.Add(1)
	}
	return g.next, lead
}

// begin returns the next round to run. If nobody waits for one, it marks the group as idle and returns nil.
func (g *syncGroup) begin() *syncRound {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.next
	g.next = nil
	if r == nil {
		g.running = false
		g.idle.Done()
	}
	return r
}

// Sync returns when every Put, Commit, Abort, Drop and Retag that ended before the call
// is durable. Concurrent callers share one flush. If ctx ends first, the flush goes on
// without the caller.
func (s *Store) Sync(ctx context.Context) error { return s.awaitFlush(ctx, false) }

// SyncLater is like Sync, but starts no flush. It waits for the next one, which the store starts within FlushInterval.
func (s *Store) SyncLater(ctx context.Context) error { return s.awaitFlush(ctx, true) }

func (s *Store) awaitFlush(ctx context.Context, lazy bool) error {
	s.stats.syncs.Add(1)
	r, lead := s.group.enter(lazy)
	if lead {
		go func() {
			for r := s.group.begin(); r != nil; r = s.group.begin() {
				r.err = s.flush()
				close(r.done)
			}
		}()
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// probeInterval is how often an idle store writes to its disk. Without these writes, a dead disk would go unnoticed.
const probeInterval = time.Minute

// flush runs one round of Sync. Rounds never overlap. The steps are:
//
//	under the barrier: collect the drops, the dirty files and the last seq
//	fdatasync the files                                                  data is durable
//	delete the condemned versions, store the seq, sync Pebble's log      the index is durable
//	void the headers of the drops, free their extents                    extents can be used again
func (s *Store) flush() error {
	if err := s.usable(); err != nil {
		return err
	}
	s.barrier.Lock()
	changes, seq := s.changes.Load(), s.seq.Load()
	dirty := s.collectDirty()
	s.dropMu.Lock()
	drops := s.drops
	s.drops = nil
	s.dropMu.Unlock()
	s.barrier.Unlock()
	if changes == s.flushed && len(drops) == 0 && len(dirty) == 0 && time.Since(s.flushedAt) < probeInterval {
		return nil
	}
	if err := syncFiles(dirty); err != nil {
		// The kernel may have dropped the bytes that it could not write, and a later fdatasync would not report that.
		s.fail(diskError("flush", err))
		return s.usable()
	}
	if err := s.syncIndex(seq, drops); err != nil {
		s.fail(diskError("flush index", err))
		return s.usable()
	}
	s.flushed, s.flushedAt = changes, time.Now()
	s.stats.flushes.Add(1)
	return s.freeDrops(drops)
}

// collectDirty returns the files written since the last round, and clears their marks.
func (s *Store) collectDirty() (dirty []vfs.File) {
	for _, g := range *s.segs.Load() {
		if g.dataDirty.Swap(false) {
			dirty = append(dirty, g.data)
		}
		if g.headDirty.Swap(false) {
			dirty = append(dirty, g.head)
		}
	}
	return dirty
}

func syncFiles(files []vfs.File) error {
	if len(files) == 1 {
		return files[0].Sync()
	}
	return parallel.Each(files, 8, vfs.File.Sync)
}

// syncIndex makes all changes of the index so far durable, and records that the data
// of versions up to seq is durable too.
func (s *Store) syncIndex(seq uint64, drops []drop) error {
	b := s.db.NewBatch()
	defer b.Close()
	for i := range drops {
		if drops[i].key[0] != 0 {
			_ = b.Delete(drops[i].key[:], nil)
		}
	}
	_ = b.Set(syncedKey, be.AppendUint64(nil, seq), nil)
	if err := s.db.Apply(b, pebble.Sync); err != nil {
		return err
	}
	for i := range drops {
		if drops[i].key[0] != 0 {
			key, _, _, _ := parseVersionKey(drops[i].key[:]) // always valid
			s.records.of(key).invalidate(0)
		}
	}
	return s.usable()
}

// freeDrops frees the extents of drops, whose versions are durably gone from the index. It voids each header first,
// because doing so after the extent was reused would erase the new version's header.
// If a header cannot be written, its extent stays allocated until the store is opened again.
func (s *Store) freeDrops(drops []drop) (failed error) {
	voided, settled := make([]extent, 0, len(drops)), int64(0)
	for _, d := range drops {
		settled += d.ext.size()
		if err := s.writeHead(s.segment(d.ext.seg), voidMagic, int64(d.ext.block)*slotSize); err != nil {
			failed = s.writeFailed("void extent header", err)
		} else {
			voided = append(voided, d.ext)
		}
	}
	s.dropMu.Lock()
	for _, d := range drops {
		delete(s.condemned, d.key)
	}
	s.dropMu.Unlock()
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	s.noNewSegment = false
	for _, e := range voided {
		if err := s.alloc.free(e); err != nil {
			s.fail(fmt.Errorf("%w: free list: %w", rfs.ErrCorrupt, err))
			return s.usable()
		}
	}
	s.dropMu.Lock()
	s.pending -= settled // done last, so that a Put that finds no space meanwhile waits instead of failing
	s.dropMu.Unlock()
	return failed
}

// queueDrops queues extents for the next Sync to free. The caller holds the barrier.
func (s *Store) queueDrops(ds ...drop) {
	s.dropMu.Lock()
	s.drops = append(s.drops, ds...)
	for _, d := range ds {
		s.pending += d.ext.size()
		if d.key[0] != 0 {
			s.condemned[d.key] = struct{}{}
		}
	}
	much := s.pending > s.id.SegmentSize/4 || len(s.drops) > 8192
	s.dropMu.Unlock()
	if much {
		pause.Signal(s.flushSoon)
	}
}

// isCondemned reports whether the next Sync deletes the version's key.
func (s *Store) isCondemned(key rfs.ShardKey, tag rfs.Tag, kind Kind) bool {
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	if len(s.condemned) == 0 {
		return false
	}
	var k [versionKeyLen]byte
	appendVersionKey(k[:0], key, tag, kind)
	_, ok := s.condemned[k]
	return ok
}

// flusher syncs each FlushInterval, and when flushSoon asks for it.
func (s *Store) flusher() {
	t := time.NewTicker(s.o.FlushInterval)
	defer t.Stop()
	for {
		select {
		case <-s.stop:
			return
		case <-t.C:
		case <-s.flushSoon:
		}
		if err := s.Sync(context.Background()); err != nil && s.failed.Load() == nil {
			s.log.Warn("background sync failed", "err", err)
		}
	}
}
