package leader

import (
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

func TestNoFoldBuriesALostBase(t *testing.T) {
	f := folder{t: &chore.Target{ID: rfs.TargetID{2}}, policy: newPolicy(stripe.FoldPolicy{})}
	sl := peer.Slot{Pool: &placement.Pool{Scheme: placement.Scheme{K: 1, M: 1}}}
	overlay := stripe.Version{ID: stripe.ID{Tag: rfs.Tag{HLC: 1}, Kind: wire.Partial}, State: wire.Complete}
	overlay.Length, overlay.Segments = 1<<20, []wire.Segment{{Len: 1 << 20}}
	for _, forfeited := range []bool{false, true} {
		sl.Slot = &placement.Slot{Members: []rfs.TargetID{{1}, {2}}, Forfeited: forfeited}
		if how := f.judge(sl, []stripe.Version{overlay, overlay}, time.Hour); (how == keep) != forfeited {
			t.Errorf("forfeited %v: urgency %d", forfeited, how)
		}
	}
}
