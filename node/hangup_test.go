package node_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// The session of a process that has died ends long before its lease does.
func TestADeadClientsSessionEndsSoon(t *testing.T) { synctest.Test(t, testADeadClientsSessionEndsSoon) }

func testADeadClientsSessionEndsSoon(t *testing.T) {
	const lease = 30 * time.Second // the default
	d, err := node.Dev(config.WithSockets(t.Context(), simnet.Steady()), node.DevOptions{Replicas: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	dies, watches := connect(t, d), connect(t, d)
	id, err := dies.Meta.OpenSession(t.Context(), "dies", attr.Events{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := watches.Meta.OpenSession(t.Context(), "watches", attr.Events{}); err != nil { // if most clients hang up at once, the service suspects the network
		t.Fatal(err)
	}
	silent := func() time.Duration {
		t.Helper()
		all, err := watches.Meta.Sessions(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if i := slices.IndexFunc(all, func(s attr.SessionInfo) bool { return s.ID == id && s.Addr != "" }); i >= 0 {
			return all[i].Silent
		}
		return -1
	}
	for silent() < 0 { // it has not asked for events yet
		time.Sleep(time.Millisecond)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_ = dies.Meta.Close(ctx) // says goodbye to nobody but the connections' peers
	for last := time.Duration(0); last >= 0; last = silent() {
		if last > lease*3/4 {
			t.Fatalf("the session is there %v after its process ended", last)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func connect(t *testing.T, d *node.DevCluster) *node.Cluster {
	t.Helper()
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
