package replica

import (
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"

	"rfs/placement"
)

// Stats are the counters of a replica since it was opened, and its present state.
type Stats struct {
	Leads     bool
	Term      uint64
	Commit    uint64
	Applied   uint64
	Proposals uint64        // commands proposed here
	Entries   uint64        // entries applied
	Batches   uint64        // of the store that applied them
	ApplyMax  time.Duration // of the batch that took the longest. Reads and other commands waited for it
	ApplyLong uint64        // batches that took longer than longApply
	Elections uint64        // times this replica began or ceased to lead
	Fsyncs    uint64
	FsyncTime time.Duration // of all syncs
	FsyncMax  time.Duration
	LogFirst  uint64
	LogLast   uint64
	Sessions  int
	Inodes    uint64
	Purges    uint64 // removed inodes whose shards are still to be deleted
	Sparse    int    // packs of small files that are under half full
	DiskBytes uint64
}

// Lag is how many committed entries are not applied yet.
func (s *Stats) Lag() uint64 { return s.Commit - min(s.Commit, s.Applied) }

type counts struct {
	proposals, applied, batches, elections atomic.Uint64
	fsyncs                                 atomic.Uint64
	fsyncTime, fsyncMax                    atomic.Int64
	applyMax                               atomic.Int64
	applyLong                              atomic.Uint64
}

// longApply is how long commands may keep others waiting before it counts.
const longApply = 20 * time.Millisecond

func (c *counts) appliedIn(d time.Duration) {
	if d > longApply {
		c.applyLong.Add(1)
	}
	raise(&c.applyMax, d)
}

// raise makes the highest value known d, if that is more.
func raise(highest *atomic.Int64, d time.Duration) {
	for {
		old := highest.Load()
		if int64(d) <= old || highest.CompareAndSwap(old, int64(d)) {
			return
		}
	}
}

func (c *counts) synced(d time.Duration) {
	c.fsyncs.Add(1)
	c.fsyncTime.Add(int64(d))
	raise(&c.fsyncMax, d)
}

// Stats returns the replica's statistics.
func (r *Replica) Stats() Stats {
	soft := r.soft.Load()
	s := Stats{
		Leads: soft.role == raft.StateLeader, Term: soft.term, Commit: soft.commit,
		Proposals: r.stats.proposals.Load(), Entries: r.stats.applied.Load(), Batches: r.stats.batches.Load(),
		Elections: r.stats.elections.Load(), Fsyncs: r.stats.fsyncs.Load(),
		FsyncTime: time.Duration(r.stats.fsyncTime.Load()), FsyncMax: time.Duration(r.stats.fsyncMax.Load()),
		ApplyMax: time.Duration(r.stats.applyMax.Load()), ApplyLong: r.stats.applyLong.Load(),
	}
	r.serving.RLock()
	defer r.serving.RUnlock()
	if r.self.Load() == nil || r.closed {
		return s
	}
	s.LogFirst, s.LogLast = r.rlog.span()
	s.DiskBytes = r.db.Metrics().DiskSpaceUsage()
	now := r.st.Summary()
	s.Applied, s.Sessions, s.Inodes, s.Purges, s.Sparse = now.Index, now.Sessions, now.Counters.Inodes, now.Purges, now.Sparse
	return s
}

// Space returns the free bytes of the disk with the store, and how many the replica wants to be free. It reads no disk.
func (r *Replica) Space() (free, reserve uint64) { return r.space.free.Load(), r.space.reserve.Load() }

// Map returns the cluster map as this replica has it, which may be old, or nil if it belongs to no cluster.
func (r *Replica) Map() *placement.Map {
	if r.self.Load() == nil {
		return nil
	}
	return r.st.Map()
}
