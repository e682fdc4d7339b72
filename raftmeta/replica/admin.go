package replica

import (
	"context"
	"time"

	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/internal/keeper"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

func (r *Replica) serveAdmin(ctx context.Context, _ transport.Request, m *metapb.AdminRequest) *metapb.Response {
	l := r.lead.Load()
	switch k := m.GetKind().(type) {
	case *metapb.AdminRequest_Status:
		if !k.Status.GetLeader() {
			return &metapb.Response{Replica: r.status(ctx)}
		}
		if l == nil {
			return r.group.NotLeader()
		}
		v, _ := l.census()
		rep := &metapb.Response{Replica: r.status(ctx), Versions: attr.VersionsToPB(&v), Group: r.groupsMark()}
		var err error
		if rep.Replica.Borders, err = groupstate.Of(r.st).BordersInto(k.Status.GetBordersInto()); err != nil {
			return metapb.Refuse(metapb.StatusOf(err), "%v", err)
		}
		return rep
	case *metapb.AdminRequest_Init:
		return r.group.Init(ctx, k.Init)
	}
	if rep := r.group.OtherCluster(m.GetCluster()); rep != nil {
		return rep
	}
	if op := m.GetBackup(); op != nil {
		if !op.GetOneGroup() && groupstate.Of(r.st).Standing().Several { // it would take a part for the whole
			return metapb.Refuse(wire.StatusUnsupported, "the cluster has several metadata groups, which this rfs does not know: upgrade it")
		}
		return r.group.Backup(op)
	}
	if op := m.GetListSlowOps(); op != nil {
		return r.listSlowOps(ctx, op)
	}
	if op := m.GetTransfer(); op != nil {
		return r.serveTransfer(ctx, op)
	}
	if l == nil {
		return r.group.NotLeader()
	}
	ctx, cancel := context.WithTimeout(ctx, pendingAfter)
	defer cancel()
	select {
	case r.adminOnce <- struct{}{}:
		defer func() { <-r.adminOnce }()
	case <-ctx.Done():
		return &metapb.Response{Pending: true}
	}
	switch k := m.GetKind().(type) {
	case *metapb.AdminRequest_AddMember:
		return r.group.AddMember(ctx, attr.AddrFromPB(k.AddMember.GetAddr()))
	case *metapb.AdminRequest_RemoveMember:
		return r.group.RemoveMember(ctx, k.RemoveMember.GetId())
	case *metapb.AdminRequest_Upgrade:
		return l.upgrade(ctx, k.Upgrade.GetForce())
	}
	return metapb.Refuse(wire.StatusUnknownOp, "an administration request that this version does not know")
}

// maxFullQuotas bounds the nearly full quotas that the leader names as problems.
const maxFullQuotas = 10

func (r *Replica) status(ctx context.Context) *metapb.ReplicaStatus {
	out := r.group.Status(ctx)
	out.Waits, out.Addr, out.Domain = fair.Report(r.waits()), attr.AddrToPB(r.opts.Addr), r.opts.Domain
	out.Clock = r.opts.Clock().UnixNano()
	if out.Id != 0 {
		now := r.st.Summary()
		out.MapEpoch, out.Sessions = uint32(now.Map.Epoch), uint64(now.Sessions)
		out.Inodes, out.PurgeQueue, out.Made = now.Counters.Inodes, now.Purges, now.Counters.Made
	}
	if out.GetRole() == "leader" { // also before it serves, so that an election ends no alarm
		out.Census = keeper.Census(r.st)
	}
	if l := r.lead.Load(); l != nil {
		out.HoldUps, out.Ways, out.Load = l.holdUps(r.st.SessionNames()), l.ways.sums(), l.peers.Load()
		out.TargetWaits, out.Lags = fair.Report(l.keeper.Queues.Waits(time.Now())), l.keeper.Laggards.Findings()
		out.EndingJobs = r.st.EndingJobs(l.clock.Now().Passed)
		for _, a := range r.st.FullQuotas(0.9, maxFullQuotas) {
			out.FullQuotas = append(out.FullQuotas, attr.AccountToPB(&a))
		}
		rebuild, balance := l.keeper.Moves.Progress()
		out.Failed, out.Rebuild, out.Balance = l.keeper.Failures(), attr.RebuildToPB(rebuild), attr.BalanceToPB(balance)
		if late := r.clockAhead(); late != "" {
			group.AddFault(out, attr.FaultClock, late)
		}
		if doubt := l.timeInDoubt(ctx); doubt != "" {
			group.AddFault(out, faultTime, doubt)
		}
	}
	r.handover.describe(out)
	if disk := r.group.Disk(); disk.Short() && r.Err() == nil {
		group.AddFault(out, attr.FaultSpace, "space for metadata: "+disk.String())
	}
	return out
}
