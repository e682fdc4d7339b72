package admin

import (
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
)

// A target is found by its name or id; one that has replaced another of the same name, by its id only.
func TestFindTarget(t *testing.T) {
	node := placement.Node{ID: rfs.NodeID{1}, Name: "node1"}
	m := &placement.Map{Nodes: []placement.Node{node}, Targets: []placement.Target{
		{ID: rfs.TargetID{0xaa, 1}, Node: node.ID, Name: "nvme0"},
		{ID: rfs.TargetID{0xbb, 2}, Node: node.ID, Name: "nvme1", State: placement.Down},
		{ID: rfs.TargetID{0xcc, 3}, Node: node.ID, Name: "nvme1"},
	}}
	m.Index()
	for name, want := range map[string]int{"node1/nvme0": 0, "AA01": 0, "bb02": 1, m.Targets[2].ID.String(): 2} {
		if got, err := FindTarget(m, name); err != nil || got != &m.Targets[want] {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
	_, err := FindTarget(m, "node1/nvme1")
	if err == nil || !strings.Contains(err.Error(), m.Targets[1].ID.String()+" (down)") || !strings.Contains(err.Error(), m.Targets[2].ID.String()) {
		t.Errorf("two targets of one name: %v", err)
	}
	if _, err := FindTarget(m, "node1/nvme9"); err == nil {
		t.Error("found a target that is not there")
	}
}
