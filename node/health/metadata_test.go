package health

import (
	"testing"

	"rfs/raftmeta/attr"
	"rfs/transport"
)

// A stuck replica is one problem, whether or not it knows why.
func TestAStuckReplica(t *testing.T) {
	addr := transport.Addr{Network: "tcp", Address: "node2:7440"}
	p := &Picture{Replicas: []attr.ReplicaStatus{
		{ID: 1, Members: []attr.Member{{ID: 2, Addr: addr}}, Progress: []attr.Progress{{ID: 2, State: "StateStuck"}}},
		{ID: 2, Addr: addr, Role: "follower"},
	}}
	if got := replicas(p); len(got) != 1 || got[0].Name != "replica_behind" {
		t.Errorf("the problems are %v", got)
	}
	p.Replicas[1].Wrong, p.Replicas[1].Faults = []string{"it has diverged"}, []attr.Fault{"diverged"}
	if got := replicas(p); len(got) != 1 || got[0].Severity != Critical {
		t.Errorf("the problems are %v", got)
	}
}
