package client

// Stats are counts since the client was made.
type Stats struct {
	BytesWritten, BytesRead int64 // of file bytes, by callers
	BytesCopied             int64 // that reads have fetched into the arena, and copied from there
	FullWrites              int64 // versions of whole stripes
	PartialWrites           int64 // overlays
	GatheredWrites          int64 // parts of stripes that were written with those of other clients
	LostWrites              int64 // write-backs that failed for good
	Retags, Orders          int64 // conflicts of writers
	Retries                 int64 // rounds that had to wait or take a newer map
	DegradedReads           int64 // shard ranges rebuilt from others
	HedgedReads             int64 // of these, because a target was slow
	ReadsAround             int64 // of these, without asking the target first
	CRCFailures             int64 // blocks that did not check
	Repairs                 int64 // shards rewritten because of that
	Resolves                int64 // versions about which a slot's leader had to decide
	ReadAheadHits           int64
	Recalls                 int64 // leases given back
	RangeLeases             int64 // of ranges of files that other clients write, too
}

// Stats returns the counts of this client.
func (fs *FS) Stats() Stats {
	s := fs.counts
	return Stats{
		BytesWritten: s.Written.Load(), BytesRead: s.Read.Load(), BytesCopied: s.Copied.Load(), FullWrites: s.Full.Load(),
		PartialWrites: s.Partial.Load(), GatheredWrites: s.Gathered.Load(), LostWrites: s.Lost.Load(), Retags: s.Retags.Load(),
		Orders: s.Orders.Load(), Retries: s.Retries.Load(), DegradedReads: s.Degraded.Load(),
		HedgedReads: s.Hedged.Load(), ReadsAround: s.Around.Load(), CRCFailures: s.CRCFailures.Load(), Repairs: s.Repairs.Load(),
		Resolves: s.Resolves.Load(), ReadAheadHits: s.Hits.Load(), Recalls: s.Recalls.Load(), RangeLeases: s.Ranges.Load(),
	}
}
