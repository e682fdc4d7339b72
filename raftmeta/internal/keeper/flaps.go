package keeper

import (
	"slices"
	"time"

	"rfs"
	"rfs/placement"
)

// Each time a node falls silent, writers wait for a lease. So one that does it maxFlaps times within flapLeases is set
// aside like a slow one.
const maxFlaps, flapLeases = 3, 15

// fellSilent is called for targets whose leases have ended, before they are down.
func (lg *Laggards) fellSilent(m *placement.Map, ids []rfs.TargetID) {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	now := time.Now()
	for _, id := range ids {
		node := m.Target(id).Node
		x := lg.examined[node]
		x.falls = slices.DeleteFunc(x.falls, func(at time.Time) bool { return now.Sub(at) > flapLeases*lg.TargetLease })
		if len(x.falls) == 0 || now.Sub(x.falls[len(x.falls)-1]) > lg.TargetLease { // its targets fall one by one
			if x.falls = append(x.falls, now); len(x.falls) >= maxFlaps {
				x.sitOut(lg.TargetLease)
			}
		}
		if lg.examined[node] = x; len(x.falls) >= maxFlaps {
			lg.aside[id] = reason{text: "its node keeps falling silent"}
		}
	}
}
