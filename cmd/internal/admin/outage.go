package admin

import (
	"fmt"
	"io"

	"rfs"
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
	for i := range m.Nodes {
		if n := &m.Nodes[i]; holdsSeveral(m, p, n.ID) {
			if down := withNodeDown(m, n.ID); warnOfBlocked(w, down, down.Pool(p.ID), n) {
				return
			}
		}
	}
}

// holdsSeveral reports whether a node has two members of one slot. A pool with parity can do without any other node.
func holdsSeveral(m *placement.Map, p *placement.Pool, node rfs.NodeID) bool {
	ids := targetsOn(m, node)
	for i := range p.Slots {
		held := 0
		for _, id := range ids {
			if p.Slots[i].Index(id) >= 0 {
				held++
			}
		}
		if held > 1 {
			return true
		}
	}
	return false
}

// withNodeDown returns the map as the service would change it if a node stopped: spare targets have stepped in.
func withNodeDown(m *placement.Map, node rfs.NodeID) *placement.Map {
	down, _ := placement.SetTargetState(m, placement.Down, targetsOn(m, node)...) // it fails only for unknown targets
	return placement.Relieve(down)
}

func targetsOn(m *placement.Map, node rfs.NodeID) (ids []rfs.TargetID) {
	for i := range m.Targets {
		if t := &m.Targets[i]; t.Node == node {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

// warnOfBlocked warns if a pool has slots that cannot be written in a map without the node, and reports whether it has.
func warnOfBlocked(w io.Writer, down *placement.Map, p *placement.Pool, n *placement.Node) bool {
	blocked := 0
	for i := range p.Slots {
		if !down.CanWrite(p, &p.Slots[i]) {
			blocked++
		}
	}
	if blocked > 0 {
		fmt.Fprintf(w, "rfs: warning: pool %s (%v): %d of %d slots cannot be written while node %s is down: "+
			"start the targets that are down, or add targets on other nodes\n", p.Name, p.Scheme, blocked, len(p.Slots), n.Name)
	}
	return blocked > 0
}
