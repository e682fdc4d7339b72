package stripeio

import (
	"rfs"
	"rfs/placement"
)

// fewNodes is the largest cluster for DialAhead. In such a cluster, a client's first few stripes reach all nodes
// anyway.
const fewNodes = 16

// DialAhead connects to the nodes of the targets that are up, in the background, unless the cluster is large.
func (ts *Targets) DialAhead() {
	m := ts.Map()
	if len(m.Nodes) > fewNodes {
		return
	}
	dialled := map[rfs.UUID]bool{}
	for i := range m.Targets {
		if t := &m.Targets[i]; t.State == placement.Up && !dialled[t.Node] {
			dialled[t.Node] = true
			// After an error, the first request dials again and reports it.
			ts.work.Go(func() { _, _ = ts.conn(ts.work.Ctx, t.ID) })
		}
	}
}
