package replica

import (
	"slices"

	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// newcomer returns one of the members that have joined or moved under this leader, or nil. The answers to polls and
// heartbeats carry it, so that mounts and daemons outlast all addresses of their configurations.
func (l *lead) newcomer() *metapb.ReplicaStatus {
	var all []*metapb.ReplicaStatus
	for _, m := range l.r.st.Summary().Members.Members {
		if !m.Learner && !slices.Contains(l.founders, m) {
			all = append(all, &metapb.ReplicaStatus{Addr: attr.AddrToPB(m.Addr)})
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all[random.Uint64()%uint64(len(all))]
}
