package keeper

import (
	"slices"

	"rfs"
	"rfs/internal/observe/lag"
	"rfs/placement"
)

// A slot's leader cannot settle a stripe while it misses a live member, so readers of an unfinished fold or write wait.
// If all broken paths between servers have one end in common, that node is set aside. It goes on trying these paths,
// and returns only when it reports none.

const badPeers = "the path between its node and another server is broken"

// A cut is a path that a storage node has reported as broken.
type cut struct{ from, to rfs.NodeID }

func (c cut) touches(node rfs.NodeID) bool { return c.from == node || c.to == node }

func isCut(f lag.Finding) bool { return f.Servers && f.Usual == 0 }

func cutsOf(m *placement.Map, all []lag.Finding) (cuts []cut) {
	for _, f := range all {
		for i := 0; isCut(f) && i < len(m.Nodes); i++ {
			if slices.Contains(f.Hosts, m.Nodes[i].Name) {
				cuts = append(cuts, cut{m.Nodes[i].ID, f.Node})
			}
		}
	}
	return cuts
}

// cuts returns those that are reported now.
func (lg *Laggards) cuts() []cut { return cutsOf(lg.State.Map(), lg.findings(0)) }

// goAroundCuts sets one node aside, if that ends all cuts between live nodes, and some cut has lasted.
func (lg *Laggards) goAroundCuts() {
	m := lg.State.Map()
	hasDeadEnd := func(c cut) bool { return len(targetsOn(m, c.from, m.IsUp)) == 0 }
	lasting := slices.DeleteFunc(cutsOf(m, lg.findings(examineAfter)), hasDeadEnd)
	if len(lasting) == 0 {
		return
	}
	all := slices.DeleteFunc(lg.cuts(), hasDeadEnd)
	for _, node := range []rfs.NodeID{lasting[0].from, lasting[0].to} { // first the end that will report the mend
		ids := targetsOn(m, node, m.IsUp)
		isCommon := !slices.ContainsFunc(all, func(c cut) bool { return !c.touches(node) })
		if isCommon && len(ids) > 0 && canSpare(m, ids...) {
			// The lease decides if either end is dead.
			other := targetsOn(m, lasting[0].to, m.IsUp)
			if len(other) > 0 && lg.reach.awaitHeartbeat(lg.ctx, other[0], ids[0]) {
				lg.setAside(node, ids, reason{badPeers, true})
			}
			return
		}
	}
}
