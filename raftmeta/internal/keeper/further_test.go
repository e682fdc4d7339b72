package keeper

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/metapb"
)

func TestAFurtherGroupFreesOnlyForAPresentShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newIdleRig(t)
		r.term.CatchUp = func(context.Context) {}
		used := func(percent int64) []*metapb.TargetReport {
			return []*metapb.TargetReport{{Target: r.st.Map().Targets[0].ID[:], Capacity: 100, Used: percent}}
		}
		for _, x := range []struct {
			when             string
			said             Hearsay
			ago              time.Duration
			trash, snapshots bool // go
		}{
			{"writes have waited before the election", Hearsay{Starved: 5, Spaces: used(10)}, 0, false, false},
			{"a write waits", Hearsay{Starved: 6}, 0, true, false},
			{"another trash can help", Hearsay{Starved: 6, Spaces: used(91), Freeing: true}, 0, true, false},
			{"none can", Hearsay{Starved: 6}, 0, true, true},
			{"the first group is silent", Hearsay{Starved: 6, Spaces: used(99)}, time.Minute, false, false},
		} {
			r.Hear(x.said)
			time.Sleep(x.ago)
			if need, short := r.Trash.shortage(), r.Trash.cannotHelp(); need > 0 != x.trash || short != x.snapshots {
				t.Errorf("%s: the trash gives up %d bytes, and snapshots go: %v", x.when, need, short)
			}
		}
	})
}
