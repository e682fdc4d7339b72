package chunkstore

import "github.com/cockroachdb/pebble/v2"

// FlushIndex makes the index durable before the data. Pebble does that by itself when
// its log has a full block.
func (s *Store) FlushIndex() error { return s.db.LogData(nil, pebble.Sync) }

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
