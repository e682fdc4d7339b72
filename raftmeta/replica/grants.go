package replica

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// grants drives the core of package grant: it adds the lock and the clock, and wakes the requests that wait.
type grants struct {
	mu      sync.Mutex // acquired after leases.mu and before the state's lock
	core    *grant.Leader
	polls   watch[rfs.SessionID]
	answers watch[uint64] // by the number of the recall

	overdue map[rfs.SessionID]uint64 // for each holder, the number of the recall on which recallChanges timed out
	rounds  sync.Map                 // for each collection that is about to begin, a channel that is closed at its end
	calm    map[rfs.SessionID]calm   // see untilRecall

	// These are explained in rests.go.
	rests map[rfs.SessionID]rest     // of a further group
	hurry func()                     // has a further group report soon; nil in the first
	calls map[rfs.SessionID][]uint32 // of the first group: the groups that a session should poll
}

// A calm lasts until a session gets its next recall, or ends.
type calm struct {
	ctx context.Context
	end context.CancelFunc
}

// step hands one event to the core.
func (g *grants) step(event func(*grant.Leader)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.core.Tick(time.Now())
	event(g.core)
	ready := g.core.Ready()
	for _, id := range ready.Polls {
		g.polls.wake(id)
		if g.hurry != nil && time.Now().After(g.rests[id].from) {
			if owes, _ := g.core.Owes(id); owes {
				g.hurry()
			}
		}
		if c, ok := g.calm[id]; ok {
			c.end()
			delete(g.calm, id)
		}
	}
	for _, number := range ready.Answered {
		g.answers.wake(number)
	}
}

// untilRecall returns a context that ends with the session's next recall, or nil if a recall is unanswered now.
func (g *grants) untilRecall(id rfs.SessionID) context.Context {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch owes, exists := g.core.Owes(id); {
	case owes:
		return nil
	case !exists:
		return context.Background()
	case g.calm == nil:
		g.calm = map[rfs.SessionID]calm{}
	}
	c, ok := g.calm[id]
	if !ok {
		c.ctx, c.end = context.WithCancel(context.Background())
		g.calm[id] = c
	}
	return c.ctx
}

// asks reports whether a session sends UseRange before it uses a shared file.
func (g *grants) asks(id rfs.SessionID) (yes bool) {
	g.step(func(core *grant.Leader) { yes = core.Asks(id) })
	return yes
}

// answer notes the answer to a recall that is not replicated.
func (g *grants) answer(id rfs.SessionID, done *metapb.EventDone) {
	g.step(func(core *grant.Leader) {
		if done.GetKeeps() {
			core.KeepsPages(id, done.GetNumber())
		}
		core.Answer(id, done.GetNumber(), done.GetPages())
	})
}

// applied notes that the answer to a recall has been applied to the state.
func (g *grants) applied(id rfs.SessionID, done *metapb.RecallDone) {
	g.step(func(core *grant.Leader) { core.Applied(id, rfs.InodeID(done.GetInode()), done.GetAt()) })
}

// recall recalls the grants in held, which were read from the state at Raft index at.
func (g *grants) recall(scope grant.Scope, ino rfs.InodeID, held []state.Grant, at uint64) {
	for _, h := range held {
		x := grant.Grant{Holder: h.Session, Object: ino, Scope: scope, Number: h.Index}
		if h.Locks {
			x.Kind = grant.Locks
		}
		g.step(func(core *grant.Leader) { core.Recall(x, grant.Mode(h.Mode), at) })
	}
}

// eventOf converts a recall to its message.
func eventOf(r grant.Recall) *metapb.Event {
	if !r.Kind.Replicated() {
		wanted := &metapb.SizeWanted{Inode: uint64(r.Object), Ranges: r.Kind == grant.Range}
		if r.Kind == grant.Pages {
			wanted.Pages = &metapb.Range{From: r.Span.From, To: r.Span.To}
		}
		return &metapb.Event{Number: r.Number, Kind: &metapb.Event_SizeWanted{SizeWanted: wanted}}
	}
	e := &metapb.Recall{Inode: uint64(r.Object), Mode: uint32(r.Keep), At: r.At, Names: r.Kind == grant.Names, Locks: r.Kind == grant.Locks, Yield: r.Kind == grant.Writes}
	if e.Whole = e.Names && r.AllNames; e.Locks {
		e.Mode = uint32(attr.CacheNames) // the highest mode: the session keeps its cache of the file
	}
	return &metapb.Event{Number: r.Number, Kind: &metapb.Event_Recall{Recall: e}}
}

// maxEvents bounds the events of one answer, which must fit a header.
const maxEvents = 128

// poll waits for recalls that the session has not seen, a newer map, or a call. It returns early if ctx ends, the
// leader asks the clients for reports, or limits is closed.
func (l *lead) poll(ctx context.Context, m *metapb.EventsRequest, limits <-chan struct{}) (events []*metapb.Event, epoch rfs.Epoch, alive bool) {
	id, report := rfs.SessionID(m.GetSession()), l.reports.on(struct{}{})
	for {
		var news <-chan struct{}
		var called bool
		l.grants.step(func(core *grant.Leader) {
			var recalls []grant.Recall
			if recalls, alive = core.Poll(id, m.GetSeen(), m.GetRanges(), maxEvents); alive {
				news, called = l.grants.polls.on(id), l.grants.calls[id] != nil
			}
			for _, r := range recalls {
				events = append(events, eventOf(r))
			}
		})
		if epoch = l.news.told(); len(events) > 0 || !alive || called || epoch > rfs.Epoch(m.GetMapEpoch()) {
			return events, epoch, alive
		}
		select {
		case <-news:
			continue
		case <-report:
		case <-limits:
		case <-ctx.Done():
		case <-l.done:
		}
		return nil, epoch, true
	}
}

// withNames calls f. While the answer says that another session's delegation or local locks are in the way, it recalls
// them and calls f again.
func (l *lead) withNames(ctx context.Context, id rfs.SessionID, f func() *metapb.Response) *metapb.Response {
	for {
		rep := f()
		if rep.GetDelegated() == 0 {
			return rep
		}
		if rep.GetPaused() != 0 { // no session is in the way: the name may be about to fall back (state/internal/names/fallbacks.go)
			pause.For(ctx, verdictTime)
			return l.pending()
		}
		object, holder := rfs.InodeID(rep.GetDelegated()), rfs.SessionID(rep.GetHolder())
		if account := attr.ReservedIn(object); object == attr.RoomElsewhere(account) {
			if !l.peers.FindRoom(ctx, account, attr.QuotaFromPB(rep.GetReserved())) {
				return l.pending()
			}
			continue
		}
		if holder == 0 {
			defer l.bars.recall(object)()
		}
		var recalled bool
		if rep.GetForSpace() && l.r.st.Version() >= withJobReaders {
			recalled = l.recallJobsDir(ctx, object)
		} else { // the end of an intent names the session whose command it carries out
			recalled = l.recallNames(ctx, cmp.Or(id, rfs.SessionID(rep.GetSession())), object, holder)
		}
		if !recalled {
			return l.pending()
		}
	}
}

const (
	// verdictTime is how long a look-up of a doubted file waits, before its client asks again.
	verdictTime = 200 * time.Millisecond
	manyHolders = 100
	// answerTime is a lower bound on the time that the leader needs to process one answer to a recall.
	answerTime = 10 * time.Microsecond
)

// letAnswer pauses after a recall from many holders. Otherwise each single answer would wake the caller, which would
// then go through all remaining holders again.
func letAnswer(ctx context.Context, held []state.Grant) {
	if len(held) > manyHolders {
		pause.For(ctx, time.Duration(len(held))*answerTime)
	}
}

// recallNames recalls the delegations of a directory, or the local locks of a file, from all sessions but id. If only
// is not 0, it recalls from that session alone. It reports whether the sessions have answered.
func (l *lead) recallNames(ctx context.Context, id rfs.SessionID, ino rfs.InodeID, only rfs.SessionID) bool {
	return l.recallUntil(ctx, id, ino, only, func(held []state.Grant) bool { return len(held) == 0 })
}

// recallUntil is recallNames, but ends when the remaining holders are negligible.
func (l *lead) recallUntil(ctx context.Context, id rfs.SessionID, ino rfs.InodeID, only rfs.SessionID, negligible func([]state.Grant) bool) bool {
	return l.await(ctx, func() (<-chan struct{}, bool) {
		change := l.opens.on(ino)
		held, at := l.r.st.Delegations(id, ino)
		held = slices.DeleteFunc(held, func(g state.Grant) bool { return only != 0 && g.Session != only })
		l.blame(ctx, held)
		l.grants.recall(grant.Scope{Kind: grant.Names, AllNames: only == 0}, ino, held, at)
		letAnswer(ctx, held)
		return change, negligible(held)
	})
}

// recallCaches recalls the leases of a file that conflict with its current openers. It waits until their holders have
// answered or ended, and until the file's size is known. It returns false on a timeout.
func (l *lead) recallCaches(ctx context.Context, ino rfs.InodeID) bool {
	return l.await(ctx, func() (<-chan struct{}, bool) {
		change := l.opens.on(ino)
		held, at, recovering := l.r.st.PendingRecalls(ino)
		over := len(held) == 0 && !(recovering && l.keeper.Sizes.Await(ino))
		l.blame(ctx, held)
		l.grants.recall(grant.Scope{Kind: grant.File}, ino, held, at)
		letAnswer(ctx, held)
		return change, over
	})
}

// recallSize asks the other sessions that write a file to report its size. It returns false if some have not answered
// in time.
func (l *lead) recallSize(ctx context.Context, id rfs.SessionID, ino rfs.InodeID) bool {
	st := l.r.st
	writers, recovering := st.Writers(id, ino)
	if len(writers) == 0 && !recovering || id != 0 && !st.HasSession(id) {
		// A session that has ended is refused without a wait.
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, l.r.opts.SessionLease)
	defer cancel()
	recalls := make([]grant.Recall, len(writers))
	l.grants.step(func(core *grant.Leader) {
		for i, writer := range writers {
			recalls[i] = core.Recall(grant.Grant{Holder: writer, Object: ino, Scope: grant.Scope{Kind: grant.Size}}, grant.Write, 0)
		}
	})
	if !l.awaitAnswers(ctx, recalls) {
		return false
	}
	return !st.Recovers(ino) || l.recallCaches(ctx, ino) // a writer may have died instead of answering
}

// awaitAnswers waits for the answers to recalls that are not replicated. It reports false if ctx or the leadership
// ends before.
func (l *lead) awaitAnswers(ctx context.Context, recalls []grant.Recall) bool {
	for _, r := range recalls {
		var answer <-chan struct{}
		l.grants.step(func(core *grant.Leader) {
			if core.Awaits(r.Holder, r.Number) {
				answer = l.grants.answers.on(r.Number)
			}
		})
		if answer == nil {
			continue
		}
		recall := trace.TimerOf(ctx).Recall(l.r.st.SessionName(r.Holder))
		answered := l.sleep(ctx, answer)
		if recall.Leave(); !answered {
			return false
		}
	}
	return true
}

const (
	// holdUpAfter is how long a client may take to answer a recall before the status names it. A client first writes
	// its dirty data, which can take some time.
	holdUpAfter = 5 * time.Second
	maxHoldUps  = 20
)

// holdUps returns the clients that keep others waiting, the slowest first. names maps every session to its name.
func (l *lead) holdUps(names map[rfs.SessionID]string) []*metapb.HoldUp {
	of := map[rfs.SessionID]*metapb.HoldUp{}
	l.grants.step(func(core *grant.Leader) {
		for r, waited := range core.Unanswered {
			if waited < holdUpAfter {
				continue
			}
			h := cmp.Or(of[r.Holder], &metapb.HoldUp{Session: uint32(r.Holder), Client: names[r.Holder]})
			of[r.Holder] = h
			if h.Recalls++; int64(waited) > h.Waited {
				h.Inode, h.Waited = uint64(r.Object), int64(waited)
			}
		}
	})
	out := slices.SortedFunc(maps.Values(of), func(a, b *metapb.HoldUp) int { return cmp.Compare(b.Waited, a.Waited) })
	return out[:min(len(out), maxHoldUps)]
}
