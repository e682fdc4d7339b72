package replica

import (
	"sync"

	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// evictions are the sessions that administrators have ended through this replica. Their clients hear so, and make no new session.
// A client that comes back to another leader does make one, but takes no bytes and no locks back (state.lapses).
type evictions struct {
	mu            sync.Mutex
	recent, older map[uint32]struct{}
}

// maxEvictions is how many evictions a replica remembers at least.
const maxEvictions = 1 << 16

// note precedes a client's command, so that no poll is answered without it.
func (e *evictions) note(op *metapb.EndSession) {
	if !op.GetExpired() {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.recent == nil || len(e.recent) >= maxEvictions {
		e.recent, e.older = map[uint32]struct{}{}, e.recent
	}
	for _, id := range op.GetSessions() {
		e.recent[id] = struct{}{}
	}
}

// refuse answers the poll of a session that has ended.
func (e *evictions) refuse(id uint32) *metapb.Response {
	e.mu.Lock()
	defer e.mu.Unlock()
	_, isNew := e.recent[id]
	_, isOld := e.older[id]
	if !isNew && !isOld {
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended: its lease was not renewed in time, or it was closed", id)
	}
	rep := metapb.Refuse(wire.StatusSessionLost, "session %d ended: an administrator evicted it", id)
	rep.Evicted = true
	return rep
}
