package node

import (
	"context"
	"strconv"
	"time"

	"rfs"
	"rfs/internal/observe/metrics"
	"rfs/internal/observe/overview"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/rdma"
	"rfs/transport/wire"
)

// Health returns the problems that prevent this daemon from working, or nil.
func (d *Daemon) Health(ctx context.Context) []string { return d.stoppedBy(d.Problems(ctx)) }

// stoppedBy returns one line for each problem that prevents this daemon from working.
func (d *Daemon) stoppedBy(found []health.Problem) (wrong []string) {
	for _, p := range found {
		if p.Stops && p.Node == d.node.ID {
			wrong = append(wrong, p.String())
		}
	}
	return wrong
}

// Problems returns the cluster's problems, as far as this daemon knows them without asking other daemons. These cover
// its own targets and its metadata replica. If that replica is the leader, they cover the other nodes too.
func (d *Daemon) Problems(ctx context.Context) []health.Problem { return health.Find(d.picture(ctx)) }

// ownCall is the timeout for calls to the daemon's own replica, which hangs if its disk does.
const ownCall = time.Second

// picture returns ownPicture plus the status of the daemon's own replicas.
func (d *Daemon) picture(ctx context.Context) *health.Picture {
	ctx, cancel := context.WithTimeout(ctx, ownCall)
	defer cancel()
	p := d.ownPicture()
	if d.ownReplica != nil {
		d.lookAtReplica(ctx, p)
		p.Groups = d.ownGroups(ctx)
	}
	return p
}

// ownPicture builds a Picture from the daemon's in-memory state.
func (d *Daemon) ownPicture() *health.Picture {
	p := &health.Picture{Now: time.Now(), Leads: true, Own: &health.Daemon{Node: d.node, Storage: len(d.bays) > 0}}
	if d.meta != nil {
		p.Map = d.meta.CachedMap()
	}
	if own := d.replica.Load(); own != nil && p.Map == nil && len(d.bays) == 0 {
		p.Map = own.Map()
	}
	if why := d.advertiseErr.Load(); why != nil {
		p.Own.Advertise = *why
	}
	p.Scrubs = map[rfs.TargetID]wire.ScrubReply{}
	for _, b := range d.bays {
		if x := b.current.Load(); x != nil {
			for id, c := range x.server.Conditions() {
				p.Scrubs[id] = c.Scrub
				if p.Own.Refuses.IsZero() || c.Refuses.Before(p.Own.Refuses) {
					p.Own.Refuses = c.Refuses
				}
			}
		}
		at, why := b.outage()
		if why == nil {
			continue
		}
		f := health.Failure{Name: b.name, Dir: b.cfg.Dir, Why: why, At: at}
		if id := b.id.Load(); id != nil {
			f.ID = *id
		}
		p.Own.Failed = append(p.Own.Failed, f)
	}
	return p
}

// lookAtReplica adds what the daemon's own metadata replica knows.
func (d *Daemon) lookAtReplica(ctx context.Context, p *health.Picture) {
	st := d.ownReplica.ClusterStatus(ctx)[0]
	if why := d.metaErr.Load(); d.replica.Load() == nil && why != nil {
		st.Err = *why
	}
	p.Replicas, p.Leads = []attr.ReplicaStatus{st}, st.Err != nil || st.Leader != 0
	if st.Err == nil && st.Role == "leader" {
		_ = overview.AskLeader(ctx, d.ownReplica, p) // an error means that the replica is no longer the leader
	}
}

// measure emits the daemon's metrics, except the request metrics, which are updated as requests run.
func (d *Daemon) measure(emit metrics.Emit) {
	d.measureTransport(emit)
	p := d.picture(context.Background())
	leads := false
	for i := range p.Replicas { // at most one
		leads = d.measureReplica(emit, &p.Replicas[i])
	}
	d.measureGroups(emit, p.Groups)
	if leads && p.Map != nil {
		measureCluster(emit, p.Map)
	}
	d.measureProblems(emit, health.Find(p), leads)
	for _, b := range d.bays {
		b.measure(emit, p.Map)
	}
}

// maxProblems limits how many problems a daemon exports individually as rfs_problem. The metric rfs_problems counts
// all of them.
const maxProblems = 200

// measureProblems emits the problems of this daemon. The metadata leader emits those of the whole cluster.
func (d *Daemon) measureProblems(emit metrics.Emit, found []health.Problem, leads bool) {
	for _, s := range health.Severities {
		emit("rfs_problems", 0, string(s)) // keep the series at 0 when there are no problems
	}
	named := 0
	for _, p := range found {
		if !leads && p.Node != d.node.ID {
			continue
		}
		emit("rfs_problems", 1, string(p.Severity))
		if named++; named <= maxProblems {
			emit("rfs_problem", 1, p.Name, string(p.Severity), p.Subject)
		}
	}
}

// measureCluster emits what the metadata leader knows of all targets and pools.
func measureCluster(emit metrics.Emit, m *placement.Map) {
	for id, name := range m.TargetNames() {
		node := ""
		if n := m.NodeOf(id); n != nil {
			node = n.Name
		}
		emit("rfs_target_info", 1, id.String()[:8], name, node)
	}
	for i := range m.Pools {
		p := &m.Pools[i]
		c := health.CountSlots(m, p)
		metrics.EmitEach(emit, "rfs_pool_slots", map[string]int{"all": len(p.Slots), "degraded": c.Degraded, "at_risk": c.AtRisk, "blocked": c.Blocked, "unreadable": c.Unreadable}, p.Name)
	}
}

func (d *Daemon) measureTransport(emit metrics.Emit) {
	n, st, a := d.node.Name, d.network.Transport.Stats(), d.network.Arena.Stats()
	for _, l := range d.links() {
		emit("rfs_transport_links", float64(l.Count), n, l.Carrier, l.Why)
	}
	emit("rfs_transport_clients", float64(st.Clients), n)
	emit("rfs_transport_bytes_total", float64(st.BytesIn), n, "in")
	emit("rfs_transport_bytes_total", float64(st.BytesOut), n, "out")
	emit("rfs_transport_frames_total", float64(st.FramesIn), n, "in")
	emit("rfs_transport_frames_total", float64(st.FramesOut), n, "out")
	metrics.EmitEach(emit, "rfs_transport_events_total", map[string]int64{"resent": st.Resent, "duplicate": st.Duplicates, "cancelled": st.Cancels,
		"credit_wait": st.CreditWaits, "link_error": st.LinkErrors, "bad_frame": st.BadFrames, "refused": st.Refused}, n)
	metrics.EmitEach(emit, "rfs_arena_bytes", map[string]int64{"limit": a.Limit, "mapped": a.Mapped, "huge": a.HugeBytes, "used": a.Used}, n)
	emit("rfs_arena_waits_total", float64(a.Waits), n)
	if fabric, _ := d.network.Fabric(); fabric != nil {
		measureRDMA(emit, n, fabric.Stats())
	}
}

func measureRDMA(emit metrics.Emit, node string, st rdma.Stats) {
	emit("rfs_rdma_qpairs", float64(st.QPairs), node)
	emit("rfs_rdma_bytes_total", float64(st.Read), node, "read")
	emit("rfs_rdma_bytes_total", float64(st.Placed), node, "written")
	metrics.EmitEach(emit, "rfs_rdma_events_total", map[string]int64{"message": st.Messages, "no_credit": st.NoCredit, "qpair_error": st.QPErrors, "device_error": st.DeviceErr}, node)
}

// measureReplica emits the state of the daemon's own replica, and returns whether it leads.
func (d *Daemon) measureReplica(emit metrics.Emit, st *attr.ReplicaStatus) bool {
	if st.Err != nil || st.ID == 0 {
		return false
	}
	r, leads := strconv.FormatUint(st.ID, 10), st.Role == "leader"
	emit("rfs_raft_leader", oneIf(leads), r)
	if leads {
		x := st.Rebuild
		emit("rfs_degraded_slots", float64(x.Degraded), r)
		emit("rfs_rebuild_seconds_left", x.TimeLeft.Seconds(), r)
		metrics.EmitEach(emit, "rfs_rebuild_shards", map[string]int{"left": x.Left, "moving": x.Moving, "stuck": x.Stuck, "short": x.Short}, r)
		b := st.Balance
		emit("rfs_balance_seconds_left", b.TimeLeft.Seconds(), r)
		metrics.EmitEach(emit, "rfs_balance_shards", map[string]int{"left": b.Left, "moving": b.Moving, "stuck": b.Stuck}, r)
		for _, w := range st.Ways {
			emit("rfs_way_bytes_total", float64(w.Read), w.Name, "read")
			emit("rfs_way_bytes_total", float64(w.Written), w.Name, "write")
		}
	}
	for name, v := range map[string]uint64{"rfs_raft_term": st.Term, "rfs_raft_commit_index": st.Commit, "rfs_raft_applied_index": st.Applied,
		"rfs_raft_lag": st.Lag(), "rfs_meta_sessions": st.Sessions, "rfs_meta_inodes": st.Inodes, "rfs_meta_purge_queue": st.PurgeQueue} {
		emit(name, float64(v), r)
	}
	if own := d.replica.Load(); own != nil {
		free, reserve := own.Space()
		emit("rfs_meta_disk_bytes", float64(free), r, "free")
		emit("rfs_meta_disk_bytes", float64(reserve), r, "reserve")
		stats := own.Stats()
		emit("rfs_meta_long_applies_total", float64(stats.ApplyLong), r)
		emit("rfs_meta_sparse_packs", float64(stats.Sparse), r)
		emit("rfs_meta_trash_files", float64(stats.Trash.Files), r)
		emit("rfs_meta_trash_bytes", float64(stats.Trash.Bytes), r)
		emit("rfs_meta_stock_files", float64(stats.Stock.Files), r)
		emit("rfs_meta_stock_bytes", float64(stats.Stock.Bytes), r)
		emit("rfs_meta_snapshots", float64(stats.Snapshots), r)
		emit("rfs_meta_snapshot_held_bytes", float64(stats.Held), r)
		emit("rfs_meta_failed_snapshot_schedules", float64(stats.FailedSchedules), r)
		measureJobs(emit, own.JobLoads())
		for _, a := range own.FullestQuotas() {
			emit("rfs_quota_used", a.Full(), a.Name())
		}
	}
	for _, x := range st.Progress {
		emit("rfs_raft_replica_up", oneIf(x.Active), strconv.FormatUint(x.ID, 10))
	}
	return leads
}

// oneIf returns 1 if b is true, and 0 otherwise.
func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// measureJobs emits the I/O statistics of each job. Only the metadata leader has them.
func measureJobs(emit metrics.Emit, all []attr.JobLoad) {
	for i := range all {
		x := &all[i]
		uid := strconv.FormatUint(uint64(x.UID), 10)
		emit("rfs_job_requests_total", float64(x.Calls), x.Job, uid, x.Op)
		emit("rfs_job_bytes_total", float64(x.Bytes), x.Job, uid, x.Op)
		emit("rfs_job_seconds_total", x.Time.Seconds(), x.Job, uid, x.Op)
	}
}

func (b *bay) measure(emit metrics.Emit, m *placement.Map) {
	id := b.id.Load()
	if id == nil {
		return
	}
	name, x := id.String()[:8], b.current.Load()
	emit("rfs_target_up", oneIf(b.failure() == nil && x != nil && m != nil && m.IsUp(*id)), name)
	emit("rfs_target_index_rebuilds_total", float64(b.rebuilds.Load()), name)
	if x == nil {
		return
	}
	u := x.server.Usage()
	metrics.EmitEach(emit, "rfs_target_bytes", map[string]int64{"capacity": u.Capacity, "used": u.Used, "free": u.Free}, name)
	st := x.store.Stats()
	metrics.EmitEach(emit, "rfs_target_events_total", map[string]int64{"put": st.Puts, "commit": st.Commits, "drop": st.Drops, "fold": st.Folds, "read": st.Reads,
		"sync": st.Syncs, "flush": st.Flushes, "read_error": st.ReadErrors, "write_error": st.WriteErrors}, name)
	emit("rfs_target_io_bytes_total", float64(st.PutBytes), name, "write")
	emit("rfs_target_io_bytes_total", float64(st.ReadBytes), name, "read")
}
