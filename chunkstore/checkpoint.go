package chunkstore

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"
)

// A checkpoint says where Open begins. The index stores it as JSON.
type checkpoint struct {
	// Log is the first generation of the log that must be replayed.
	Log uint32 `json:"log"`
	// Clock is the highest clock value of any tag before that generation.
	Clock uint64 `json:"clock"`
	// Shards has the key prefixes of the shards with prepared or superseded versions.
	Shards  []byte       `json:"shards"`
	Catalog catalogState `json:"catalog"`
}

// firstCheckpoint is that of a store which has just been upgraded.
var firstCheckpoint = checkpoint{Log: 1, Catalog: catalogState{File: 1}}

// checkpoints is the state of a store's background work in format 2.
type checkpoints struct {
	turn       chan struct{} // held during a checkpoint; guards last
	last       checkpoint
	due        chan struct{} // wakes the checkpointer
	scrub      atomic.Bool   // the checkpointer should read the catalog
	converting atomic.Bool   // the stored free lists and the catalog may lack versions (upgrade.go)
	lastOld    uint64        // but none with a higher seq; set before the conversion can run
}

func (s *Store) loadCheckpoint() error {
	s.checkpoints.last = firstCheckpoint
	b, err := s.get(checkpointKey)
	if b != nil {
		err = json.Unmarshal(b, &s.checkpoints.last)
	}
	if n := len(s.checkpoints.last.Shards); err == nil && n%shardPrefixLen != 0 {
		err = fmt.Errorf("checkpoint with %d bytes of shard keys", n)
	}
	return err
}

func (c *change) setCheckpoint(p checkpoint) {
	b, _ := json.Marshal(p) // numbers and bytes cannot fail
	c.set(checkpointKey, b)
}

// The checkpointer waits for so long between two steps of long work, and after a step that has failed.
const (
	stepPause  = 25 * time.Millisecond
	retryPause = time.Minute
)

// checkpointer makes the checkpoints that are due, and converts the store, until Close.
func (s *Store) checkpointer() {
	for {
		var again <-chan time.Time
		switch more, err := s.checkpointerStep(); {
		case s.usable() != nil:
			return
		case err != nil:
			s.log.Warn("background work of the store failed: it is tried again", "err", err)
			again = time.After(retryPause)
		case more:
			again = time.After(stepPause)
		}
		select {
		case <-s.stop:
			return
		case <-s.checkpoints.due:
		case <-again:
		}
	}
}

func (s *Store) checkpointerStep() (more bool, err error) {
	cs := &s.checkpoints
	err = s.checkpointIf(func(j *journal) bool {
		more = cs.last.Catalog.Damaged && !cs.converting.Load()
		return more || j.fill.Load() > 0
	})
	switch {
	case err != nil || s.journal.Load() == nil:
		return false, err
	case cs.converting.Load():
		return true, s.convert(convertStep)
	case cs.scrub.Swap(false):
		return true, s.scrubCatalog()
	}
	return more, nil
}

// awaitLog waits for a checkpoint if the log has grown to twice its limit, and then returns the store's error, if any.
// Changes call it before they take locks.
func (s *Store) awaitLog() error {
	full := func(j *journal) bool { return j.fill.Load() > 1 }
	if j := s.journal.Load(); j != nil && full(j) {
		return s.checkpointIf(full)
	}
	return s.usable()
}

// checkpoint makes all of the log so far unnecessary. It does nothing in format 1.
func (s *Store) checkpoint() error { return s.checkpointIf(func(*journal) bool { return true }) }

// checkpointIf waits for a running checkpoint, and then makes one if it is still needed.
func (s *Store) checkpointIf(needed func(*journal) bool) error {
	s.checkpoints.turn <- struct{}{}
	defer func() { <-s.checkpoints.turn }()
	j := s.journal.Load()
	if err := s.usable(); err != nil || j == nil || !needed(j) {
		return err
	}
	deferred := j.rotate()
	// This also waits until the changes of the old generation have reached the index and the sets of dirty files.
	if err := s.joinFlush(context.Background(), false); err != nil {
		return s.failWith("checkpoint", err)
	}
	return s.failWith("checkpoint", s.retire(j, deferred))
}

// retire makes the oldest generation of the log unnecessary, given its deferred ops. Changes go on meanwhile. The steps
// are:
//
//	flush the files of which the log has copies, and the start of the next generation
//	append the generation's versions to the catalog
//	write the changed free lists and the checkpoint to the index, in one batch, and flush the index
//	remove the catalog's files that are obsolete
//
// A crash before the index is flushed leaves the previous checkpoint, and the next Open repeats all steps.
func (s *Store) retire(j *journal, deferred change) error {
	if err := syncFiles(append(j.covered.take(), s.sums)); err != nil {
		return err
	}
	last := s.checkpoints.last
	catalog, err := s.extendCatalog(j, last, deferred)
	if err != nil {
		return err
	}
	lists, err := s.changedFreeLists(deferred)
	if err != nil {
		return badIndex(s.o.Dir, err)
	}
	var c change
	for _, seg := range slices.Sorted(maps.Keys(lists)) {
		c.set(freeListKey(seg), lists[seg].Append(nil))
	}
	next := checkpoint{Log: last.Log + 1, Catalog: catalog}
	next.Shards, next.Clock = s.shardsToRecover()
	c.setCheckpoint(next)
	if err := s.writeIndexDurably(c); err != nil {
		return err
	}
	s.checkpoints.last = next
	if catalog.Whole == 0 {
		return nil
	}
	return s.removeCatalogs(func(file uint32) bool { return file < catalog.File })
}

// shardsToRecover returns the values of checkpoint.Shards and checkpoint.Clock.
func (s *Store) shardsToRecover() (prefixes []byte, clock uint64) {
	versions, clock := s.unsettled.list()
	s.barrier.Lock() // a version leaves these sets before its change is logged
	s.dropMu.Lock()
	versions = slices.AppendSeq(slices.AppendSeq(versions, maps.Keys(s.held)), maps.Keys(s.condemned))
	s.dropMu.Unlock()
	s.barrier.Unlock()
	for _, key := range shardsOf(versions) {
		prefixes = appendShardPrefix(prefixes, key)
	}
	return prefixes, clock
}

// writeIndexDurably applies a change that is not logged, and waits until Pebble's tables have it and all earlier ones.
func (s *Store) writeIndexDurably(c change) error {
	if err := s.writeIndex(c); err != nil {
		return err
	}
	done, err := s.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-done:
	case <-s.down: // Pebble never gives a flush up
	}
	return s.usable()
}
