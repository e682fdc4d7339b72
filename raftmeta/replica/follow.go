package replica

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Followers answer look-ups and listings while the leader is busy. A follower first asks the leader how far it must
// apply the log, with one request for all waiting queries. Because of this extra round trip, clients prefer the leader
// unless it is busy.
const (
	// busyPerProcessor is the default of Options.BusyReads. A query takes about 60 us, so this rate uses 15% of a
	// processor.
	busyPerProcessor = 2500
	// The leader does not count as busy with fewer than busySessions sessions. With so few clients, asking followers
	// would only add latency.
	busySessions = 64
	// A follower keeps its clients while it gets more than 1/followerShare of the queries that make a leader busy.
	followerShare = 4
	// rateTime is the time over which queries are counted.
	rateTime = 100 * time.Millisecond
)

// serveAsFollower answers a query from this replica's state. The answer is "pending" if the leader has to recall a
// delegation, or ask the writers of a file.
func (r *Replica) serveAsFollower(ctx context.Context, p transport.Peer, m *metapb.Request) *metapb.Response {
	q := m.GetQuery()
	if !attr.IsPlainRead(q) || r.ID() == 0 || r.st.Version() < withFollowerReads || !r.group.FollowRead(ctx) {
		return r.group.NotLeader()
	}
	if no := r.checkAsker(ctx, p, q.GetSession(), q.GetNonce()); no != nil {
		return no
	}
	t := r.ticketOf(ctx, nil, m)
	if t.isLimited() || r.lagsBehind(m) { // only the leader can count the requests of all clients, or ask the first group
		return &metapb.Response{Pending: true}
	}
	rep := t.read(ctx, t.session, q)
	if rep.GetDelegated() != 0 || q.GetGetattr().GetFresh() && rep.GetAttr().GetWriters() || r.needsFence(q) ||
		len(r.st.UnreportedIn(q.GetSubtree())) > 0 {
		rep = &metapb.Response{Pending: true}
	}
	rep.Busy = r.isBusy(q, followerShare)
	return t.mark(rep)
}

// isBusy counts a query, and reports whether this replica's query rate has reached Options.BusyReads/share.
func (r *Replica) isBusy(q *metapb.Query, share int) bool {
	n := max(1, len(q.GetQueries().GetAll()))
	r.reads.queries.Add(uint64(n))
	rate, most := r.reads.count(time.Now(), n+2*len(q.GetListTree().GetDirs())), r.opts.BusyReads
	if most == 0 {
		most = busyPerProcessor * runtime.GOMAXPROCS(0)
	}
	if rate*share < most {
		return false
	}
	now := r.st.Summary()
	return now.Map.Has(withFollowerReads) && (r.opts.BusyReads != 0 || now.Sessions >= busySessions)
}

// readRate counts the queries that followers can answer.
type readRate struct {
	queries      atomic.Uint64
	all          atomic.Uint64 // like queries, with two more for each directory of a ListTree
	period       atomic.Int64  // number of the current period; each lasts rateTime
	before, last atomic.Uint64 // the value of all when the period began; queries in the previous period
}

// count adds n queries, and returns the rate per second.
func (r *readRate) count(now time.Time, n int) int {
	all, period := r.all.Add(uint64(n)), now.UnixNano()/int64(rateTime)
	if old := r.period.Load(); old != period && r.period.CompareAndSwap(old, period) {
		r.last.Store((all - min(all, r.before.Swap(all))) / uint64(max(period-old, 1)))
	}
	return int(r.last.Load()) * int(time.Second/rateTime)
}

// isHigh reports whether the queries of the last period took a noticeable part of a processor.
func (r *readRate) isHigh() bool {
	return r.last.Load()*uint64(time.Second/rateTime) >= busyPerProcessor
}

// needsFence reports whether a query asks for the extents of a file whose writer has died. The answer must wait until
// all targets refuse the dead client. Otherwise its delayed copy of an extent could overwrite the caller's writes.
func (r *Replica) needsFence(q *metapb.Query) bool {
	op := q.GetGetExtents()
	return op != nil && q.GetSnapshot() == 0 && r.st.Recovers(rfs.InodeID(op.GetInode()))
}
