package chunkstore

import (
	"context"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/internal/base/pause"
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
	return s.joinFlush(ctx, lazy)
}

func (s *Store) joinFlush(ctx context.Context, lazy bool) error {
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

// flush runs one round of Sync. The steps are:
//
//	under the barrier: collect the drops, the dirty files and the last seq
//	fdatasync the files, if there are any                         payloads that the log lacks are durable
//	delete the condemned versions, store the seq, sync the log    all changes are durable
//	free the extents of the drops                                 they can be used again
func (s *Store) flush() error {
	s.flushing <- struct{}{}
	defer func() { <-s.flushing }()
	if err := s.usable(); err != nil {
		return err
	}
	s.barrier.Lock()
	round := s.beginFlush()
	s.barrier.Unlock()
	if round.changes == s.flushed && len(round.drops) == 0 && len(round.dirty) == 0 && time.Since(s.flushedAt) < probeInterval {
		return nil
	}
	return s.finishFlush(round, func(round flushRound) error {
		s.barrier.Lock()
		defer s.barrier.Unlock()
		return s.forget(round)
	})
}

// A flushRound is what one flush makes durable.
type flushRound struct {
	changes, seq uint64
	dirty        []*blockFile
	drops        []drop
}

// beginFlush collects a round. The caller holds the barrier exclusively.
func (s *Store) beginFlush() flushRound {
	if j := s.journal.Load(); j != nil {
		j.logged.Store(0)
	}
	round := flushRound{changes: s.changes.Load(), seq: s.seq.Load(), dirty: s.dirty.take()}
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	round.drops, s.drops = s.drops, nil
	return round
}

// finishFlush takes the other steps of flush. forget must call s.forget under the barrier.
func (s *Store) finishFlush(round flushRound, forget func(flushRound) error) error {
	// After an error the kernel may have dropped the bytes that it could not write, and would not report that again.
	if err := syncFiles(round.dirty); err != nil {
		return s.failWith("flush", err)
	}
	if err := forget(round); err != nil {
		return err
	}
	if err := s.syncChanges(); err != nil {
		return err
	}
	s.flushed, s.flushedAt = round.changes+1, time.Now() // forget has made one change
	s.changeSets.flushed(round.seq)
	s.stats.flushes.Add(1)
	return s.freeDrops(round.drops)
}

// forget deletes the round's condemned versions, and records that the payloads up to its seq are durable once this
// change is. The caller holds the barrier exclusively.
func (s *Store) forget(round flushRound) error {
	c := make(change, 0, 32)
	for _, d := range round.drops {
		if d.key[0] != 0 {
			c.delete(d.key[:])
			c.blocks(opFree, d.ext)
		}
	}
	s.limitChanges(&c)
	c.set(syncedKey, be.AppendUint64(make([]byte, 0, 8), round.seq))
	if err := s.apply(c); err != nil {
		return err
	}
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	for _, d := range round.drops {
		if d.key[0] != 0 {
			delete(s.condemned, d.key)
			s.records.of(parseShardPrefix(d.key[:])).invalidate(0)
		}
	}
	return nil
}

// syncChanges makes all applied changes durable, by the store's log or in format 1 by Pebble's.
func (s *Store) syncChanges() error {
	if j := s.journal.Load(); j != nil {
		return s.failWith("flush log", j.sync())
	}
	return s.failWith("flush index", s.db.LogData(nil, pebble.Sync))
}

// freeDrops frees the extents of drops, whose versions are durably gone from the index. In format 1 it voids each
// header first, because doing so after the extent was reused would erase the new version's header. If a header cannot
// be written, its extent stays allocated until the store is opened again.
func (s *Store) freeDrops(drops []drop) (failed error) {
	voided, settled := drops[:0], int64(0)
	for _, d := range drops {
		settled += d.ext.Size()
		if err := s.patchHeader(d.ext, 0, voidMagic); err != nil {
			failed = err
		} else {
			voided = append(voided, d)
		}
	}
	if err := s.freeExtents(voided); err != nil {
		return err
	}
	s.allocMu.Lock()
	defer s.allocMu.Unlock()
	s.noNewSegment = false
	s.dropMu.Lock()
	defer s.dropMu.Unlock()
	s.pending -= settled // done last, so that a Put that finds no space meanwhile waits instead of failing
	return failed
}

// queueDrops queues extents for the next Sync to free. The caller holds the barrier.
func (s *Store) queueDrops(ds ...drop) {
	s.dropMu.Lock()
	s.drops = append(s.drops, ds...)
	for _, d := range ds {
		s.pending += d.ext.Size()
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
	_, ok := s.condemned[versionKey(key, tag, kind)]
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
