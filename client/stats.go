package client

// Stats are counters since the client was created.
type Stats struct {
	BytesWritten, BytesRead int64 // file bytes that callers wrote and read
	BytesCopied             int64 // bytes that reads fetched into the arena and then copied out
	FullWrites              int64 // versions of whole stripes
	PartialWrites           int64 // overlays
	GatheredWrites          int64 // parts of stripes that were written with those of other clients
	LostWrites              int64 // write-backs that failed for good
	Retags, Orders          int64 // conflicts between writers
	Retries                 int64 // rounds that had to wait or fetch a newer map
	DegradedReads           int64 // shard ranges rebuilt from others
	HedgedReads             int64 // degraded reads caused by a slow target
	ReadsAround             int64 // degraded reads that skipped the target without asking it
	CRCFailures             int64 // blocks with a wrong checksum
	Repairs                 int64 // reads of a shard that were rebuilt because of a wrong checksum
	Resolves                int64 // versions that a slot's leader had to settle
	ReadAheadHits           int64
	Recalls                 int64 // leases given back
	RangeLeases             int64 // range leases granted on shared files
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
