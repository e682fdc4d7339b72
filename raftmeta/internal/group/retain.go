package group

import (
	"cmp"
	"math"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
)

// While all members are level, the log is short: Config.LogEntries and LogBytes bound it. It grows for a member that
// is behind, until it has half of the space that would be free above the disk's reserve without it:
//
//	the member                          the log keeps the entries that it lacks
//	answers, or is getting a snapshot   as long as the disk allows
//	is silent, or refuses               also no longer than until the log is larger than Config.AwayBytes and than the
//	                                    state. From then on a snapshot is the faster way back
//
// Followers keep what their leader keeps, so that an election does not cost the member its way back.
type retention struct {
	stateBytes  atomic.Int64  // the size of the state on the disk
	leaderFirst atomic.Uint64 // the first index of the leader's log; 0 until a leader has told it

	// A new leader does not know what a silent member has. It keeps the log as it found it: after base, in term.
	// These fields belong to the loop.
	term, base uint64
}

// compact drops the older half of the log once the log is long enough, unless a member needs most of those entries.
func (g *Group) compact() error {
	var to uint64
	base := g.rlog.base
	switch n := g.applied.Index - base; {
	case n >= 2*g.cfg.LogEntries:
		to = g.applied.Index - g.cfg.LogEntries
	case g.rlog.bytes >= g.cfg.LogBytes:
		to = g.applied.Index - n/2
	default:
		return nil
	}
	if g.rlog.bytes < g.disk.spare() {
		needed := g.needed()
		if needed <= base+(to-base)/2 {
			return nil
		}
		to = min(to, needed)
	}
	return g.failure.guard(func() error { return g.rlog.compact(to) })
}

// needed returns the index after which the log should keep its entries for other members.
func (g *Group) needed() uint64 {
	r, least := &g.retention, g.applied.Index
	if !g.leading {
		if g.cfg.AwayBytes == 0 {
			return least
		}
		return min(least, max(r.leaderFirst.Load(), 1)-1)
	}
	if term := g.soft.Load().term; term != r.term {
		r.term, r.base = term, g.rlog.base
	}
	patient := g.cfg.AwayBytes > 0 && g.rlog.bytes < max(g.cfg.AwayBytes, r.stateBytes.Load())
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		has, heard := cmp.Or(p.Match, r.base), g.Peer(id)
		active := p.State == tracker.StateSnapshot || heard.Answers && heard.Refusal == ""
		if p.State == tracker.StateSnapshot || has < g.rlog.base && active && p.State == tracker.StateProbe {
			has = p.Next - 1 // a snapshot is under way or installed, and Next follows it
		}
		if has >= g.rlog.base && (active || patient) {
			least = min(least, has)
		}
	})
	return least
}

// heardLog notes where the log of a request's sender begins, if that is the leader. Leaders before cluster version 8
// do not tell, and nothing is kept for them.
func (g *Group) heardLog(b *metapb.RaftBatch) {
	if b.GetFrom() == g.soft.Load().leader {
		g.retention.leaderFirst.Store(cmp.Or(b.GetFirst(), math.MaxUint64))
	}
}

// tendEvery is the interval of tendStore.
const tendEvery = 10 * time.Second

// tendStore measures the state, drops abandoned snapshots and flushes the witness, until the replica stops.
func (g *Group) tendStore() {
	for said := g.witness.load(); g.ctx.Err() == nil; pause.For(g.ctx, tendEvery) {
		if size, err := g.db.EstimateDiskUsage([]byte{firstHalf}, []byte{secondHalf + 1}); err == nil {
			g.retention.stateBytes.Store(int64(size))
		}
		g.dropAbandoned()
		said = g.flushWitness(said)
	}
}
