package node

import (
	"context"
	"maps"
	"slices"
	"strconv"

	"rfs/internal/observe/metrics"
	"rfs/node/health"
	"rfs/raftmeta/attr"
)

// ownGroups returns the further metadata groups of which this daemon has a replica, each with that replica alone.
func (d *Daemon) ownGroups(ctx context.Context) (groups []health.Group) {
	own := d.replica.Load()
	if own == nil {
		return nil
	}
	all := own.GuestStatus(ctx)
	for _, number := range slices.Sorted(maps.Keys(all)) {
		groups = append(groups, health.Group{Number: number, Replicas: []attr.ReplicaStatus{all[number]}})
	}
	return groups
}

// measureGroups emits the state of the replicas that ownGroups has returned.
func (d *Daemon) measureGroups(emit metrics.Emit, groups []health.Group) {
	first := d.replica.Load()
	if len(groups) == 0 || first == nil {
		return
	}
	guests := first.Guests()
	for _, g := range groups {
		st, own := &g.Replicas[0], guests[g.Number]
		if st.ID == 0 || own == nil {
			continue
		}
		number, stats := strconv.FormatUint(uint64(g.Number), 10), own.Stats()
		for name, v := range map[string]float64{
			"rfs_group_leader": oneIf(st.Role == "leader"), "rfs_group_term": float64(st.Term), "rfs_group_lag": float64(st.Lag()),
			"rfs_group_applied_index": float64(st.Applied), "rfs_group_inodes": float64(st.Inodes), "rfs_group_purge_queue": float64(st.PurgeQueue),
			"rfs_group_trash_bytes": float64(stats.Trash.Bytes), "rfs_group_stock_bytes": float64(stats.Stock.Bytes),
			"rfs_group_snapshot_held_bytes": float64(stats.Held), "rfs_group_failed_snapshot_schedules": float64(stats.FailedSchedules),
		} {
			emit(name, v, number, strconv.FormatUint(st.ID, 10))
		}
		for _, x := range st.Progress {
			emit("rfs_group_replica_up", oneIf(x.Active), number, strconv.FormatUint(x.ID, 10))
		}
		for _, a := range own.FullestQuotas() {
			emit("rfs_quota_used", a.Full(), a.Name())
		}
	}
}
