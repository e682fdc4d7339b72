package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A stripe stays in the backlog until the janitor is done with it and no PREPARE has come meanwhile.
func TestBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := NewJanitor(New(&chore.Host{}, nil), nil, &chore.Target{}, JanitorOptions{Fold: stripe.FoldPolicy{Overlays: 2}})
		x, p := stripe.Stripe{Inode: 7}, &wire.Prepare{Common: wire.Common{Key: rfs.ShardKey{Inode: 7}, Flags: wire.FlagPartial}}
		for n := 1; n <= 3; n++ {
			j.Prepared(p, 1)
			if due := j.dueItems(time.Hour, time.Now()); (len(due) > 0) != (n > 2) || (len(j.wake) > 0) != (n > 2) {
				t.Errorf("after %d overlays %d stripes are due; the janitor is woken: %v", n, len(due), len(j.wake) > 0)
			}
		}
		seen := j.dueItems(time.Hour, time.Now())[x]
		time.Sleep(time.Second)
		j.Prepared(p, 1)
		if j.finishItem(x, seen, true); j.Backlog() != 1 || j.newOverlays(x) != 1 {
			t.Errorf("an overlay came during the fold: %d stripes are left, with %d new overlays", j.Backlog(), j.newOverlays(x))
		}
		if j.finishItem(x, j.dueItems(0, time.Now())[x], true); j.Backlog() != 0 {
			t.Error("a stripe that is done stays")
		}
	})
}

// Stripes that do not fit the queue cost no memory: a sweep of their slot finds them.
func TestTheQueueOfFoldsIsBounded(t *testing.T) {
	f := NewJanitor(New(&chore.Host{}, nil), nil, &chore.Target{}, JanitorOptions{}).folder
	for i := range uint32(100) {
		f.add(stripe.Stripe{Stripe: i}, queued{SlotRef: peer.SlotRef{Slot: rfs.SlotID(i / 10)}}, 25)
	}
	if f.backlog() != 25 || len(f.unswept) != 8 {
		t.Errorf("%d stripes are queued, and %d slots are to be swept", f.backlog(), len(f.unswept))
	}
}

// Parts are a whole stripe only if they have each byte once.
func TestPartsOfAWholeStripe(t *testing.T) {
	pool := &placement.Pool{Scheme: placement.Scheme{K: 2, M: 1}, Unit: 100}
	first := &gatherPart{segs: []wire.Segment{{Shard: 1, Len: 100}, {Len: 40}}}
	for seg, want := range map[wire.Segment]bool{
		{Off: 40, Len: 60}: true, {Off: 40, Len: 59}: false, {Off: 39, Len: 60}: false, {Off: 40, Len: 60, Zero: true}: false,
	} {
		g := gathering{parts: []*gatherPart{first, {segs: []wire.Segment{seg}}}}
		if g.isWhole(pool) != want {
			t.Errorf("with %+v the stripe is whole: %v", seg, !want)
		}
	}
}
