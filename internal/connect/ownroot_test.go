package connect_test

import (
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/simnet"
	"rfs/node"
)

func TestTheFirstUserGetsTheRoot(t *testing.T) { synctest.Test(t, testTheFirstUserGetsTheRoot) }

func testTheFirstUserGetsTheRoot(t *testing.T) {
	ctx := config.WithSockets(t.Context(), simnet.Steady())
	d, err := node.Dev(ctx, node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	for _, uid := range []uint32{1001, 1002} {
		if err := connect.GiveRoot(ctx, d.Connect, uid, uid+10); err != nil {
			t.Fatal(err)
		}
	}
	if root, err := d.Admin().Meta.Getattr(ctx, rfs.RootInode); err != nil || root.UID != 1001 || root.GID != 1011 {
		t.Errorf("the root belongs to %d:%d, %v", root.UID, root.GID, err)
	}
}
