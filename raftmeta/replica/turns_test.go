package replica

import (
	"testing"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

func TestOneStagingOfAUserCopiesAFile(t *testing.T) {
	const missing, there, waits = wire.StatusNotFound, wire.StatusOK, wire.StatusWouldBlock
	const unmounted = 6 // the number of a staging is also that of its session
	ts := turns{lives: func(id rfs.SessionID) bool { return id != unmounted }}
	now := time.Now()
	for i, x := range []struct {
		after        time.Duration
		uid          uint32
		staging      uint64
		done         bool
		stock, want  wire.Status
		otherStaging uint64
	}{
		{0, 1, unmounted, false, missing, missing, 0},
		{0, 1, 7, false, missing, missing, 0},
		{0, 1, 8, false, missing, waits, 7},
		{0, 2, 9, false, missing, missing, 0}, // another user hears nothing of it
		{0, 1, 8, true, missing, waits, 7},    // only its holder gives a turn up
		{attr.StagingTurn - 1, 1, 7, false, missing, missing, 0},
		{attr.StagingTurn - 1, 1, 8, false, missing, waits, 7},
		{1, 1, 8, false, missing, missing, 0}, // the first has died
		{0, 1, 7, false, there, there, 0},
		{0, 1, 8, true, there, there, 0},
		{0, 1, 7, false, missing, missing, 0},
	} {
		op := &metapb.FindStock{All: []*metapb.Wanted{{Source: 5}}, Staging: x.staging}
		if now = now.Add(x.after); x.done {
			op.Done = []uint64{5}
		}
		page := ts.find(rfs.SessionID(x.staging), &metapb.SubtreeQuery{Caller: &metapb.Caller{Uid: x.uid}, Op: &metapb.SubtreeQuery_FindStock{FindStock: op}}, now, func() *metapb.Response {
			return &metapb.Response{Subtree: &metapb.SubtreeReply{Outcomes: []uint32{uint32(x.stock)}}}
		}).GetSubtree()
		if wire.Status(page.GetOutcomes()[0]) != x.want || page.GetStagings()[0] != x.otherStaging {
			t.Errorf("step %d: %v, want %v and %d", i, page, x.want, x.otherStaging)
		}
	}
	if ts.of(3, now.Add(2*attr.StagingTurn)); len(ts.byUser) != 1 {
		t.Errorf("turns are left: %v", ts.byUser)
	}
}
