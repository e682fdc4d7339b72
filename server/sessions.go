package server

import (
	"slices"
	"sync"

	"rfs"
	"rfs/transport/wire"
)

// endedSessions are the sessions whose clients may not write any more.
type endedSessions struct {
	mu  sync.RWMutex
	ids map[rfs.SessionID]struct{}
	// Every session with id < below has also ended, unless it is listed in open, which is sorted.
	below rfs.SessionID
	open  []rfs.SessionID
}

// reset replaces the whole set of ended sessions.
func (e *endedSessions) reset(below rfs.SessionID, open []rfs.SessionID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ids, e.below, e.open = nil, below, open
}

func (e *endedSessions) add(ids []rfs.SessionID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ids == nil {
		e.ids = make(map[rfs.SessionID]struct{})
	}
	for _, id := range ids {
		e.ids[id] = struct{}{}
	}
}

func (e *endedSessions) has(id rfs.SessionID) bool {
	e.mu.RLock()
	defer e.mu.RUnlock()
	if _, ok := e.ids[id]; ok || id >= e.below {
		return ok
	}
	_, open := slices.BinarySearch(e.open, id)
	return !open
}

func (e *endedSessions) hasAny(ids wire.Sessions) bool {
	for i := range ids.Len() {
		if e.has(ids.At(i)) {
			return true
		}
	}
	return false
}

// endSessions makes the targets refuse writes from the sessions, and waits for their writes in flight. The next
// heartbeat tells the metadata service, which then lets other clients read the files of these sessions.
func (s *Server) endSessions(ids []rfs.SessionID) {
	s.ended.add(ids)
	s.gate.Lock() // waits for the changes that were admitted earlier
	defer s.gate.Unlock()
}
