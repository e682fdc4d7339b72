package grant

import (
	"iter"
	"time"

	"rfs"
)

// State is the part of the replicated state that a Leader reads.
type State interface {
	// Users returns the sessions that have a file open and have not given it up.
	Users(rfs.InodeID) []rfs.SessionID
	UserCount(rfs.InodeID) int
	Uses(rfs.SessionID, rfs.InodeID) bool
	// UsedByAny reports whether a file is in use by one of the given sessions, or by a session that has ended.
	UsedByAny(map[rfs.SessionID]struct{}, rfs.InodeID) bool
	HasSession(rfs.SessionID) bool
}

// A Leader is what the metadata leader knows of grants: the recalls that are under way, and the range leases.
//
// It has no clock, lock, network or goroutine. One step is Tick, one event (any other method), and Ready.
type Leader struct {
	state    State
	now      time.Time
	number   uint64 // of the last recall or range lease
	sessions map[rfs.SessionID]*session
	// silent has the sessions that have not promised to ask before they use a shared file. A program with its own
	// metadata client may never do so.
	silent map[rfs.SessionID]struct{}
	files  map[rfs.InodeID]*file
	ready  Ready
}

// Ready says which requests a step has woken.
type Ready struct {
	Polls    []rfs.SessionID // the sessions that have a new recall, or have ended
	Answered []uint64        // the numbers of recalls of kinds that are not replicated
}

// session has the recalls of one session.
type session struct {
	queue    []Recall                   // the recalls whose receipt the session has not acknowledged
	sent     uint64                     // the highest recall number sent to the session
	recalled map[rfs.InodeID]unanswered // recalls of replicated kinds, the last one for each object
	asked    map[uint64]rfs.InodeID     // the objects of the other unanswered recalls, by their numbers

	old    bool // the session began under an earlier leader
	polled bool
}

// unanswered is a recall, with the time at which its object was first recalled from the session.
type unanswered struct {
	Recall
	since time.Time
}

// NewLeader returns the Leader for a new Raft term. old lists the sessions that already exist.
func NewLeader(state State, term uint64, old iter.Seq[rfs.SessionID]) *Leader {
	l := &Leader{state: state, number: term << 32, sessions: map[rfs.SessionID]*session{}, silent: map[rfs.SessionID]struct{}{}, files: map[rfs.InodeID]*file{}}
	for id := range old {
		l.Opened(id)
		l.sessions[id].old = true
	}
	return l
}

// Tick begins a step, and sets its time.
func (l *Leader) Tick(now time.Time) {
	l.now, l.ready = now, Ready{l.ready.Polls[:0], l.ready.Answered[:0]}
}

// Ready ends a step. The result is valid until the next Tick.
func (l *Leader) Ready() Ready { return l.ready }

// Opened notes a new session.
func (l *Leader) Opened(id rfs.SessionID) {
	l.sessions[id] = &session{recalled: map[rfs.InodeID]unanswered{}, asked: map[uint64]rfs.InodeID{}}
	l.silent[id] = struct{}{}
}

// Ended notes the end of a session, which answers all its recalls.
func (l *Leader) Ended(id rfs.SessionID) {
	if s := l.sessions[id]; s != nil {
		for number := range s.asked {
			l.ready.Answered = append(l.ready.Answered, number)
		}
		l.ready.Polls = append(l.ready.Polls, id)
		delete(l.sessions, id)
		delete(l.silent, id)
	}
}

// Recall asks the holder to lower a grant to the mode keep, and returns the recall to wait for. at is the applied
// index, if the kind is replicated. If the answer to an earlier recall will do, Recall returns that one, so a waiting
// request may call it again and again.
func (l *Leader) Recall(g Grant, keep Mode, at uint64) Recall {
	r := Recall{Holder: g.Holder, Object: g.Object, Scope: g.Scope, Keep: keep, At: at, Number: l.number}
	s := l.sessions[g.Holder]
	if s == nil {
		return r
	}
	if earlier, ok := s.underWay(&r, g.Number); ok {
		return earlier
	}
	l.number++
	r.Number = l.number
	s.queue = append(s.queue, r)
	l.ready.Polls = append(l.ready.Polls, r.Holder)
	if !r.Kind.Replicated() {
		s.asked[r.Number] = r.Object
	} else if first, again := s.recalled[r.Object]; again {
		s.recalled[r.Object] = unanswered{r, first.since}
	} else {
		s.recalled[r.Object] = unanswered{r, l.now}
	}
	return r
}

// underWay looks for an unanswered recall that makes r unnecessary. It must be newer than the grant, whose number is
// given. If the kind is not replicated, it must also not have been sent yet, because its answer covers only what
// happened before the session received it.
func (s *session) underWay(r *Recall, number uint64) (Recall, bool) {
	if r.Kind.Replicated() {
		w, ok := s.recalled[r.Object]
		return w.Recall, ok && w.At >= number && w.includes(r)
	}
	for _, q := range s.queue {
		if _, open := s.asked[q.Number]; open && q.Object == r.Object && q.Kind == r.Kind && q.Number > max(s.sent, number) {
			return q, true
		}
	}
	return Recall{}, false
}

// Poll returns up to limit recalls with numbers above seen. It returns false if the session has ended. With asks, the
// session promises to ask before it uses a shared file.
func (l *Leader) Poll(id rfs.SessionID, seen uint64, asks bool, limit int) ([]Recall, bool) {
	s := l.sessions[id]
	if s == nil {
		return nil, false
	}
	if s.polled = true; asks {
		delete(l.silent, id)
	} else {
		l.silent[id] = struct{}{}
	}
	for len(s.queue) > 0 && s.queue[0].Number <= seen {
		s.queue = s.queue[1:]
	}
	out := s.queue[:min(len(s.queue), limit)]
	if len(out) > 0 {
		s.sent = max(s.sent, out[len(out)-1].Number)
	}
	return out, true
}

// Applied notes that the state machine has applied a session's answer to the recall of a replicated grant.
func (l *Leader) Applied(id rfs.SessionID, object rfs.InodeID, at uint64) {
	if s := l.sessions[id]; s != nil && s.recalled[object].At <= at {
		delete(s.recalled, object)
	}
}

// Answer notes a session's answer to the recall of a kind that is not replicated. pages is true if the client's kernel
// caches pages of the file.
func (l *Leader) Answer(id rfs.SessionID, number uint64, pages bool) {
	if !l.Awaits(id, number) {
		return
	}
	s := l.sessions[id]
	if pages {
		l.file(s.asked[number]).keepPages(id)
	}
	delete(s.asked, number)
	l.ready.Answered = append(l.ready.Answered, number)
}

// Awaits reports whether the recall of a kind that is not replicated is still unanswered.
func (l *Leader) Awaits(id rfs.SessionID, number uint64) (open bool) {
	if s := l.sessions[id]; s != nil {
		_, open = s.asked[number]
	}
	return open
}

// Owes reports whether a session has yet to answer any recall, and whether the session exists.
func (l *Leader) Owes(id rfs.SessionID) (owes, exists bool) {
	s := l.sessions[id]
	return s != nil && len(s.recalled)+len(s.asked) > 0, s != nil
}

// Unanswered yields the unanswered recalls of replicated grants, each with the time for which the leader has waited.
func (l *Leader) Unanswered(yield func(Recall, time.Duration) bool) {
	for _, s := range l.sessions {
		for _, w := range s.recalled {
			if !yield(w.Recall, l.now.Sub(w.since)) {
				return
			}
		}
	}
}
