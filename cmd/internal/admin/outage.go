package admin

import (
	"fmt"
	"io"

	"rfs"
	"rfs/node/health"
	"rfs/placement"
)

// WarnOfOutage warns of each pool that could not be written while a node is down.
func WarnOfOutage(w io.Writer, m *placement.Map, n *placement.Node) {
	down := withNodeDown(m, n.ID)
	for i := range down.Pools {
		warnOfBlocked(w, down, &down.Pools[i], n)
	}
}

// WarnOfFewNodes warns if a new pool could not be written while one node is down. It names the first such node.
func WarnOfFewNodes(w io.Writer, m *placement.Map, p *placement.Pool) {
	crowded := crowdedNodes(m, p)
	for i := range m.Nodes {
		if n := &m.Nodes[i]; crowded[n.ID] {
			if down := withNodeDown(m, n.ID); warnOfBlocked(w, down, down.Pool(p.ID), n) {
				return
			}
		}
	}
}

// crowdedNodes returns the nodes that have several members of one slot. Each pool can do without any other node.
func crowdedNodes(m *placement.Map, p *placement.Pool) map[rfs.NodeID]bool {
	crowded, inSlot := map[rfs.NodeID]bool{}, map[rfs.NodeID]bool{}
	for i := range p.Slots {
		clear(inSlot)
		for _, id := range p.Slots[i].Members {
			if n := m.NodeOf(id); n != nil {
				crowded[n.ID], inSlot[n.ID] = crowded[n.ID] || inSlot[n.ID], true
			}
		}
	}
	return crowded
}

// withNodeDown returns the map as the service would change it if a node stopped: spare targets have stepped in.
func withNodeDown(m *placement.Map, node rfs.NodeID) *placement.Map {
	var ids []rfs.TargetID
	for i := range m.Targets {
		if t := &m.Targets[i]; t.Node == node {
			ids = append(ids, t.ID)
		}
	}
	down, _ := placement.SetTargetState(m, placement.Down, ids...) // it fails only for unknown targets
	return placement.Relieve(down)
}

// warnOfBlocked warns if a pool has slots that cannot be written in a map without the node, and reports whether it has.
func warnOfBlocked(w io.Writer, down *placement.Map, p *placement.Pool, n *placement.Node) bool {
	blocked := health.CountSlots(down, p).Blocked
	if blocked > 0 {
		fmt.Fprintf(w, "rfs: warning: pool %s (%v): %d of %d slots cannot be written while node %s is down: "+
			"start the targets that are down, or add targets on other nodes\n", p.Name, p.Scheme, blocked, len(p.Slots), n.Name)
	}
	return blocked > 0
}
