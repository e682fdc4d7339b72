package replica

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Followers answer look-ups and listings while the leader is busy. Each first asks the leader how far it must apply
// the log, once for all queries that wait. That round trip is why clients ask the leader as long as it has time for
// them.
const (
	// busyPerProcessor is the default of Options.BusyReads. A query takes some 60 us, so these take 15% of the
	// processors.
	busyPerProcessor = 2500
	// The leader does not count as busy with fewer than busySessions sessions. So few clients would only wait longer
	// if they asked followers.
	busySessions = 64
	// A follower keeps its clients while it gets more than 1/followerShare of the queries that make a leader busy.
	followerShare = 4
	// rateTime is the time over which queries are counted.
	rateTime = 100 * time.Millisecond
)

// serveAsFollower answers a query from this replica's state. The answer is "pending" if the leader has to recall a
// delegation, or ask the writers of a file.
func (r *Replica) serveAsFollower(ctx context.Context, p transport.Peer, q *metapb.Query) *metapb.Response {
	if !attr.IsPlainRead(q) || r.ID() == 0 || r.st.Version() < placement.Version3 || !r.group.FollowRead(ctx) {
		return r.group.NotLeader()
	}
	if no := r.checkAsker(ctx, p, q.GetSession(), q.GetNonce()); no != nil {
		return no
	}
	rep := r.read(rfs.SessionID(q.GetSession()), q)
	if rep.GetDelegated() != 0 || q.GetGetattr().GetFresh() && rep.GetAttr().GetWriters() || r.needsFence(q) ||
		len(r.st.UnreportedIn(q.GetSubtree())) > 0 {
		rep = &metapb.Response{Pending: true}
	}
	rep.Busy = r.isBusy(q, followerShare)
	return rep
}

// isBusy counts a query, and reports whether this replica gets more than a share of Options.BusyReads.
func (r *Replica) isBusy(q *metapb.Query, share int) bool {
	rate, most := r.reads.count(time.Now(), max(1, len(q.GetQueries().GetAll()))), r.opts.BusyReads
	if most == 0 {
		most = busyPerProcessor * runtime.GOMAXPROCS(0)
	}
	if rate*share < most {
		return false
	}
	now := r.st.Summary()
	return now.Map.Has(placement.Version3) && (r.opts.BusyReads != 0 || now.Sessions >= busySessions)
}

// readRate counts the queries that followers can answer.
type readRate struct {
	all          atomic.Uint64
	period       atomic.Int64  // the number of the present one, of rateTime each
	before, last atomic.Uint64 // all at its beginning, and the queries of the period before
}

// count counts n queries, and returns how many there are in a second.
func (r *readRate) count(now time.Time, n int) int {
	all, period := r.all.Add(uint64(n)), now.UnixNano()/int64(rateTime)
	if old := r.period.Load(); old != period && r.period.CompareAndSwap(old, period) {
		r.last.Store((all - min(all, r.before.Swap(all))) / uint64(max(period-old, 1)))
	}
	return int(r.last.Load()) * int(time.Second/rateTime)
}

// needsFence reports whether a query is for the extents of a file whose writer has died. The answer waits until all
// targets refuse that client: its copy of an extent must not land on a write of the asker.
func (r *Replica) needsFence(q *metapb.Query) bool {
	op := q.GetGetExtents()
	return op != nil && q.GetSnapshot() == 0 && r.st.Recovers(rfs.InodeID(op.GetInode()))
}
