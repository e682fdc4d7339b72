package chunkstore

import "sync/atomic"

// counters count the operations of a store since it was opened.
type counters struct {
	puts, putBytes, commits, drops, folds atomic.Int64
	reads, readBytes                      atomic.Int64
	crcFailures, readErrors, writeErrors  atomic.Int64
	syncs, flushes                        atomic.Int64
}

// Stats are counters since the store was opened; for metrics.
type Stats struct {
	Puts, PutBytes int64
	Commits        int64
	Drops          int64 // versions aborted, trimmed, deleted
	Folds          int64
	Reads          int64
	ReadBytes      int64
	CRCFailures    int64 // blocks whose checksum did not match
	ReadErrors     int64
	WriteErrors    int64
	Syncs          int64 // calls of Sync
	Flushes        int64 // actual flushes; concurrent Syncs share one
}

// Stats returns the store's counters.
func (s *Store) Stats() Stats {
	c := &s.stats
	return Stats{
		Puts: c.puts.Load(), PutBytes: c.putBytes.Load(), Commits: c.commits.Load(), Drops: c.drops.Load(), Folds: c.folds.Load(),
		Reads: c.reads.Load(), ReadBytes: c.readBytes.Load(),
		CRCFailures: c.crcFailures.Load(), ReadErrors: c.readErrors.Load(), WriteErrors: c.writeErrors.Load(),
		Syncs: c.syncs.Load(), Flushes: c.flushes.Load(),
	}
}
