package replica

import (
	"maps"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// turns lets one of a user's stage-ins copy a file that the stock lacks, while the others wait and then clone it.
// Turns are only in the leader's memory, since losing one just costs a second copy.
type turns struct {
	lives func(rfs.SessionID) bool

	mu     sync.Mutex
	byUser map[uint32]map[uint64]turn // by metapb.Wanted.source
	swept  time.Time
}

type turn struct {
	staging uint64
	session rfs.SessionID // the session of the mount that runs the stage-in
	until   time.Time
}

// maxTurns bounds the turns of a user. Further files are copied without one.
const maxTurns = 1 << 16

// find answers a FindStock. It calls look under the lock. A stage-in releases its turn only after it has added the
// file to the stock, so other stage-ins always see either the turn or the file.
func (ts *turns) find(id rfs.SessionID, q *metapb.SubtreeQuery, now time.Time, look func() *metapb.Response) *metapb.Response {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	op, all := q.GetFindStock(), ts.of(q.GetCaller().GetUid(), now)
	for _, source := range op.GetDone() {
		if all[source].staging == op.GetStaging() {
			delete(all, source)
		}
	}
	rep := look()
	page := rep.GetSubtree()
	for i, outcome := range page.GetOutcomes() {
		source, other := op.GetAll()[i].GetSource(), uint64(0)
		switch t, known := all[source]; {
		case wire.Status(outcome) != wire.StatusNotFound:
		case t.staging != op.GetStaging() && now.Before(t.until) && ts.lives(t.session):
			page.Outcomes[i], other = uint32(wire.StatusWouldBlock), t.staging
		case known || len(all) < maxTurns:
			all[source] = turn{op.GetStaging(), id, now.Add(attr.StagingTurn)}
		}
		page.Stagings = append(page.Stagings, other)
	}
	return rep
}

// of returns the turns of a user. It periodically drops the expired turns of all users.
func (ts *turns) of(uid uint32, now time.Time) map[uint64]turn {
	if now.Sub(ts.swept) > attr.StagingTurn {
		left := map[uint32]map[uint64]turn{}
		for uid, all := range ts.byUser {
			if maps.DeleteFunc(all, func(_ uint64, t turn) bool { return !now.Before(t.until) }); len(all) > 0 {
				left[uid] = all
			}
		}
		ts.byUser, ts.swept = left, now
	}
	if ts.byUser[uid] == nil {
		ts.byUser[uid] = map[uint64]turn{}
	}
	return ts.byUser[uid]
}
