package chunkstore

import (
	"context"
	"math"

	"rfs"
)

// FlushIndex makes the changes of the index durable before the data. The kernel may do that at any time.
func (s *Store) FlushIndex() error { return s.syncChanges() }

// CompactIndex makes Pebble write its memtable to a file, in the background.
func (s *Store) CompactIndex() error {
	_, err := s.db.AsyncFlush()
	return err
}

// WithSegmentFiles returns options for a store that keeps only n descriptors for its segments.
func (o Options) WithSegmentFiles(n int) Options {
	o.segmentFiles = n
	return o
}

// WithoutCheckpointer returns options for a store that converts only by Convert, and makes only the checkpoints that it
// cannot do without.
func (o Options) WithoutCheckpointer() Options {
	o.noCheckpointer = true
	return o
}

// Checkpoint makes a checkpoint.
func (s *Store) Checkpoint() error { return s.checkpoint() }

// Convert converts n shards, if any are left.
func (s *Store) Convert(n int) error {
	if !s.Converting() {
		return nil
	}
	return s.convert(n)
}

// FlushTables makes Pebble write its memtable to a file, as it does when that is full.
func (s *Store) FlushTables() error { return s.db.Flush() }

// CompactTables compacts the whole index, so that no compaction is running or due.
func (s *Store) CompactTables(ctx context.Context) error {
	return s.db.Compact(ctx, []byte{0}, []byte{0xff}, false)
}

// SpoilEntry makes the index entry of a Full version malformed.
func (s *Store) SpoilEntry(key rfs.ShardKey, tag rfs.Tag) error {
	return s.db.Set(appendVersionKey(nil, key, tag, Full), []byte{recPacked}, nil)
}

// CatalogOutgrown reports whether the next checkpoint begins a new file of the catalog.
func (s *Store) CatalogOutgrown() bool { return s.checkpoints.last.Catalog.outgrown() }

// LogFile returns the path of the file that the log is writing.
func (s *Store) LogFile() string { return s.path(logName(s.journal.Load().generation)) }

// Settle takes the checkpointer's steps until none is left.
func (s *Store) Settle() (err error) {
	for more := true; more && err == nil; {
		more, err = s.checkpointerStep()
	}
	return err
}

// Fragmented reports whether the version's extent has several runs.
func (v *Version) Fragmented() bool { return len(v.ext.More) > 0 }

// DiscardNow makes as many passes as it takes to discard the free space, without pauses.
func (s *Store) DiscardNow() (err error) {
	d := discarder{s: s, owed: math.MinInt64}
	for range quietPasses + 1 {
		err = d.pass()
	}
	return err
}
