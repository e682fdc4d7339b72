package replica

import (
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// The free space follows the targets' heartbeats, also where too little has changed for a new map.
func TestStatfsFollowsHeartbeats(t *testing.T) { synctest.Test(t, testStatfsFollowsHeartbeats) }

func testStatfsFollowsHeartbeats(t *testing.T) {
	c := began(t, 1, nil)
	cl := c.client()
	m := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
	for _, used := range []int64{6 << 20, 3 << 20, 0} {
		var beat []attr.TargetReport
		for _, x := range m.Targets {
			beat = append(beat, attr.TargetReport{Target: x.ID, Capacity: x.Capacity, Used: used})
		}
		metatest.Must[attr.HeartbeatReply](t)(cl.Heartbeat(c.Ctx(), m.Nodes[0].ID, beat, 0))
		if f := metatest.Must[attr.Statfs](t)(cl.Statfs(c.Ctx())); f.Usable-f.Free != 4*used {
			t.Errorf("%d bytes are used, want %d: %+v", f.Usable-f.Free, 4*used, f)
		}
	}
	if now := metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx())); now.Epoch != m.Epoch {
		t.Errorf("the map has epoch %d, after %d", now.Epoch, m.Epoch)
	}
}
