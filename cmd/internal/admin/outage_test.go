package admin

import (
	"fmt"
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
)

// poolOn returns a map with a pool of ec:4+2 on so many nodes, with so many targets each.
func poolOn(t *testing.T, nodes, targets byte) *placement.Map {
	t.Helper()
	m := &placement.Map{Version: placement.Newest, Epoch: 1}
	for n := range nodes {
		node := placement.Node{ID: rfs.NodeID{1, n}, Name: fmt.Sprint("node", n+1)}
		m.Nodes = append(m.Nodes, node)
		for i := range targets {
			m.Targets = append(m.Targets,
				placement.Target{ID: rfs.TargetID{2, n, i}, Node: node.ID, Capacity: 1 << 40, State: placement.Up})
		}
	}
	m.Index()
	m, err := placement.AddPool(m, "default", placement.Scheme{K: 4, M: 2}, 0, 0, 64)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestANodeThatWritesNeedIsNamed(t *testing.T) {
	const blocked = "pool default (ec:4+2): 64 of 64 slots cannot be written while node node1 is down"
	for _, tt := range []struct {
		name           string
		nodes, targets byte
		warns          bool
	}{
		{"a shard on each node", 6, 1, false},
		{"two shards on each node", 3, 2, true},
		{"two shards on each node, and spares", 3, 3, false},
		{"three shards on each node, which no spare can make up for", 2, 8, true},
	} {
		m := poolOn(t, tt.nodes, tt.targets)
		var ofPool, ofNode strings.Builder
		WarnOfFewNodes(&ofPool, m, &m.Pools[0])
		WarnOfOutage(&ofNode, m, &m.Nodes[0])
		got := ofPool.String()
		if got != ofNode.String() || strings.Contains(got, blocked) != tt.warns || (got != "") != tt.warns {
			t.Errorf("%s: the new pool gives %q, and the maintenance %q", tt.name, got, ofNode.String())
		}
	}
}

func TestAMaintenanceCountsTheTargetsThatAreDownAlready(t *testing.T) {
	m := poolOn(t, 6, 1)
	m, err := placement.SetTargetState(m, placement.Down, m.Targets[5].ID)
	if err != nil {
		t.Fatal(err)
	}
	var said strings.Builder
	if WarnOfOutage(&said, m, &m.Nodes[0]); !strings.Contains(said.String(), "64 of 64 slots") {
		t.Errorf("the warning is %q", said.String())
	}
}
