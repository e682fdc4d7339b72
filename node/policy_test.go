package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The times of these tests are those of a bubble.

func TestTheNewestSnapshotOutlivesALargeRemoval(t *testing.T) {
	withTenant(t, attr.Quota{}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		ctx, bytes := x.Context(), noise(1, smallStripe)
		x.ok(top.SetPolicy(ctx, &metapb.SetPolicy{Policy: &metapb.Policy{Held: new(int64(100)), Grace: new(int64(30 * time.Second))}}))
		x.write("/a/f", bytes, 0)
		x.snapshot(top, "old")
		x.snapshot(top, "new")
		_, err := x.Unlink(ctx, top.Dir, "f")
		x.ok(err)
		time.Sleep(10 * time.Second)
		x.snapshot(top, "after")
		time.Sleep(15 * time.Second)
		x.sameTree("/a/.snapshots/new", tree{"f": {bytes: bytes}})
		time.Sleep(15 * time.Second)
		set, _, err := top.Snapshots(ctx)
		x.ok(err)
		story, held := x.names(top)
		for _, e := range set.GetEvictions() {
			story = append(story, fmt.Sprintf("%s %v %d %d", e.GetName(), e.GetReason(), e.GetHeld(), e.GetBound()))
		}
		if want := []string{"after", "old OVER_BOUND 262144 100", "new GRACE_OVER 262144 100"}; !slices.Equal(story, want) || held != 0 {
			x.Errorf("the owner sees %q, and %d held bytes", story, held)
		}
	})
}

func TestFlushesForSnapshotsKeepTheirInterval(t *testing.T) {
	withTenant(t, attr.Quota{}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		root := &subtree.Scope{Service: top.Service, Dir: rfs.RootInode, IsDir: true}
		x.ok(root.SetPolicy(x.Context(), &metapb.SetPolicy{Policy: &metapb.Policy{FlushInterval: new(int64(10 * time.Second))}}))
		began := time.Now()
		x.snapshot(top, "s")
		if x.snapshot(root, "s"); time.Since(began) < 10*time.Second {
			x.Errorf("two flushes came within %v", time.Since(began))
		}
	})
}
