package overview

import (
	"context"
	"fmt"
	"slices"

	"rfs"
	"rfs/node/health"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// Survey fills in p from the metadata replicas, and returns the status of their leader. After an error p is partly
// filled in.
func Survey(ctx context.Context, meta *session.Client, p *health.Picture) (attr.ReplicaStatus, error) {
	p.Replicas = replicas(ctx, meta)
	at := slices.IndexFunc(p.Replicas, func(r attr.ReplicaStatus) bool { return r.Role == "leader" })
	if p.Leads = at >= 0; !p.Leads {
		return attr.ReplicaStatus{}, leaderless(p.Replicas)
	}
	err := AskLeader(ctx, meta, p)
	if err == nil && meta.HasGroups() {
		if p.Groups, err = FurtherGroups(ctx, meta); err == nil {
			p.Lost = lostGroups(ctx, meta, p.Groups)
		}
	}
	return p.Replicas[at], err
}

// AskLeader adds to p what only the leader knows for certain: the map, the versions, and why targets are down.
func AskLeader(ctx context.Context, meta *session.Client, p *health.Picture) error {
	m, err := meta.RefreshMap(ctx)
	if err != nil {
		return fmt.Errorf("cluster map: %w", err)
	}
	p.Map = m
	if p.Versions, err = meta.Versions(ctx); err == nil && m.UpTargets() < len(m.Targets) {
		p.Down, err = meta.Troubles(ctx)
	}
	return err
}

// replicas asks the replicas that the client knows, and those that the leader names.
func replicas(ctx context.Context, meta *session.Client) []attr.ReplicaStatus {
	all := meta.ClusterStatus(ctx)
	var unlisted []attr.Member
	for _, l := range all {
		for _, m := range l.Members {
			if l.Role == "leader" && !slices.ContainsFunc(all, func(r attr.ReplicaStatus) bool { return r.ID == m.ID || r.Addr.Address == m.Addr.Address }) {
				unlisted = append(unlisted, m)
			}
		}
	}
	return append(all, meta.StatusOf(ctx, unlisted)...)
}

// leaderless returns the error for a cluster without a metadata leader. If no replica answers at all, the cause may
// be local, such as a wrong key.
func leaderless(all []attr.ReplicaStatus) error {
	if len(all) == 0 || slices.ContainsFunc(all, func(r attr.ReplicaStatus) bool { return r.Err == nil }) {
		return fmt.Errorf("no metadata replica leads: %w", rfs.ErrUnavailable)
	}
	return fmt.Errorf("no metadata replica answers (the first: %s): %w", all[0].Error, rfs.ErrUnavailable)
}

// Lag counts the entries that a replica has not applied, of those that any replica of its group knows to be committed.
// A replica that is cut off, or catches up, does not know of them itself.
func Lag(r attr.ReplicaStatus, group []attr.ReplicaStatus) uint64 {
	for i := range group {
		if group[i].Cluster == r.Cluster {
			r.Commit = max(r.Commit, group[i].Commit)
		}
	}
	return r.Lag()
}
