package replica

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// A client that does not answer its recalls is named after some seconds, with the oldest of them, until it has
// answered all.
func TestHoldUps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &lead{grants: grants{core: grant.NewLeader(nil, 1, slices.Values([]rfs.SessionID{7, 8}))}}
		names := map[rfs.SessionID]string{7: "node1:4711", 8: "node2:4712"}
		l.grants.recall(grant.Scope{Kind: grant.File}, 100, []state.Grant{{Session: 7, Index: 1}}, 5)
		time.Sleep(3 * time.Second)
		// For another client, after a new grant.
		l.grants.recall(grant.Scope{Kind: grant.File}, 100, []state.Grant{{Session: 7, Index: 6}}, 9)
		l.grants.recall(grant.Scope{Kind: grant.Names}, 200, []state.Grant{{Session: 7, Index: 1}}, 9)
		if h := l.holdUps(names); len(h) != 0 {
			t.Errorf("after 3 s: %v", h)
		}
		time.Sleep(3 * time.Second)
		h := l.holdUps(names)
		if len(h) != 1 || h[0].GetClient() != "node1:4711" || h[0].GetInode() != 100 || h[0].GetWaited() != int64(6*time.Second) || h[0].GetRecalls() != 1 {
			t.Errorf("after 6 s: %v", h)
		}
		time.Sleep(3 * time.Second)
		if h := l.holdUps(names); len(h) != 1 || h[0].GetRecalls() != 2 {
			t.Errorf("after 9 s: %v", h)
		}
		l.grants.applied(7, &metapb.RecallDone{Inode: 100, At: 9})
		l.grants.applied(7, &metapb.RecallDone{Inode: 200, At: 9})
		if h := l.holdUps(names); len(h) != 0 {
			t.Errorf("after the answers: %v", h)
		}
	})
}
