package replica

import (
	"sync/atomic"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Stats are the counters of a replica since it was opened, and its present state.
type Stats struct {
	Leads     bool
	Term      uint64
	Commit    uint64
	Applied   uint64
	Proposals uint64        // commands proposed here
	Reads     uint64        // look-ups, listings and other queries that followers can answer, too
	Entries   uint64        // entries applied
	Batches   uint64        // store batches in which they were applied
	ApplyMax  time.Duration // duration of the slowest batch; reads and other commands waited for it
	ApplyLong uint64        // batches that took longer than longApply
	Elections uint64        // times this replica began or ceased to lead
	Fsyncs    uint64
	FsyncTime time.Duration // total duration of all syncs
	FsyncMax  time.Duration
	LogFirst  uint64
	LogLast   uint64
	Sessions  int
	Inodes    uint64
	Purges    uint64     // removed inodes whose shards are still to be deleted
	Sparse    int        // packs of small files that are under half full
	Trash     attr.Quota // names in all trashes, and the bytes of their files
	Stock     attr.Quota // kept copies of staged files
	DiskBytes uint64
	Snapshots int   // readable snapshots
	Held      int64 // bytes that only snapshots keep, summed over the accounts
	// FailedSchedules counts the accounts with a schedule whose last snapshot has failed.
	FailedSchedules int
}

// Lag is how many committed entries are not applied yet.
func (s *Stats) Lag() uint64 { return s.Commit - min(s.Commit, s.Applied) }

// applyCounts are written by the group's loop alone.
type applyCounts struct {
	entries, batches, long atomic.Uint64
	longest                atomic.Int64
}

// longApply is the duration above which a batch counts toward Stats.ApplyLong.
const longApply = 20 * time.Millisecond

func (c *applyCounts) note(entries int, took time.Duration) {
	c.entries.Add(uint64(entries))
	c.batches.Add(1)
	c.longest.Store(max(c.longest.Load(), int64(took)))
	if took > longApply {
		c.long.Add(1)
	}
}

// Stats returns the replica's statistics.
func (r *Replica) Stats() Stats {
	g, c := r.group.Stats(), &r.applies
	s := Stats{
		Leads: g.Leads, Term: g.Term, Commit: g.Commit, Proposals: g.Proposals, Elections: g.Elections,
		Fsyncs: g.Fsyncs, FsyncTime: g.FsyncTime, FsyncMax: g.FsyncMax, LogFirst: g.LogFirst, LogLast: g.LogLast, DiskBytes: g.DiskBytes,
		Reads: r.reads.queries.Load(), Entries: c.entries.Load(), Batches: c.batches.Load(), ApplyMax: time.Duration(c.longest.Load()), ApplyLong: c.long.Load(),
	}
	if g.LogFirst != 0 {
		now := r.st.Summary()
		s.Applied, s.Sessions, s.Inodes, s.Purges, s.Sparse = now.Index, now.Sessions, now.Counters.Inodes, now.Purges, now.Sparse
		s.Stock = r.st.InStock()
		s.Trash = r.st.InTrash().Sub(s.Stock)
		r.st.SnapshotSets(func(set *metapb.SnapshotSet, _ int64) bool { s.countSnapshots(set); return false })
	}
	return s
}

func (s *Stats) countSnapshots(set *metapb.SnapshotSet) {
	if s.Held += set.GetHeld(); set.GetRule().GetEvery() > 0 && set.GetFailure() != "" {
		s.FailedSchedules++
	}
	for _, x := range set.GetAll() {
		if x.GetReady() && !x.GetRemoved() {
			s.Snapshots++
		}
	}
}

// Space returns the free bytes on the store's disk, and the reserve that the replica wants to keep free. It does no
// I/O.
func (r *Replica) Space() (free, reserve uint64) { return r.group.Disk().Space() }

// Map returns the cluster map as this replica has it, which may be old, or nil if it belongs to no cluster.
func (r *Replica) Map() *placement.Map {
	if r.ID() == 0 {
		return nil
	}
	return r.st.Map()
}

// maxMeteredQuotas bounds the quotas that have a metric.
const maxMeteredQuotas = 100

// FullestQuotas returns the quotas that are closest to their limits, or nil if this replica is not the leader.
func (r *Replica) FullestQuotas() []attr.Account {
	if r.lead.Load() == nil {
		return nil
	}
	return r.st.FullQuotas(0, maxMeteredQuotas)
}
