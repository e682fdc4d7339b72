package replica

import (
	"slices"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
)

// A client stops polling a further group that it has not used for a lease, and keeps all its grants there. If the group
// has something for a session that rests in this way, it calls the session by way of the first group:
//
//	further group --report--> first group --answer to a poll--> client --poll--> further group

// A rest is what a further group knows of a session's last poll. The zero value is a session that has to be called.
type rest struct {
	from     time.Time // the next poll is overdue from then on
	settings settings
}

// settings is what each answer to a poll repeats.
type settings struct {
	known         bool
	ownersLimited uint64
	purgeAge      int64
}

func (l *lead) settings() settings {
	return settings{true, l.r.st.OwnersLimited(), l.r.st.PurgeAge()}
}

// notePoll records that a session polls a further group for up to wait. told is in the answer, or is older.
func (g *grants) notePoll(id rfs.SessionID, wait time.Duration, told settings) {
	const gap = 100 * time.Millisecond // between an answer and the next poll
	g.step(func(core *grant.Leader) {
		if _, exists := core.Owes(id); exists {
			g.rests[id] = rest{time.Now().Add(wait + gap), told}
		}
	})
}

// Wanted implements peering.Leader.
func (l *lead) Wanted(sessions []uint32) (wanted []uint32) {
	now, is := time.Now(), l.settings()
	l.grants.step(func(core *grant.Leader) {
		for _, id := range sessions {
			if x := l.grants.rests[rfs.SessionID(id)]; now.After(x.from) {
				if owes, _ := core.Owes(rfs.SessionID(id)); owes || x.settings != is {
					wanted = append(wanted, id)
				}
			}
		}
	})
	return wanted
}

// Call implements peering.Leader.
func (l *lead) Call(group uint32, sessions []uint32) {
	g := &l.grants
	g.step(func(core *grant.Leader) {
		for _, number := range sessions {
			id := rfs.SessionID(number)
			if _, exists := core.Owes(id); exists && !slices.Contains(g.calls[id], group) {
				g.calls[id] = append(g.calls[id], group)
				g.polls.wake(id)
			}
		}
	})
}

// addCalls completes the first group's answer to a poll. A call that gets lost is repeated by its group.
func (l *lead) addCalls(id rfs.SessionID, rep *metapb.Response) {
	version := groupstate.Of(l.r.st).TableVersion()
	if version == 0 {
		return
	}
	calls := &grouppb.Calls{TableVersion: version}
	l.grants.step(func(*grant.Leader) {
		calls.Groups = l.grants.calls[id]
		delete(l.grants.calls, id)
	})
	rep.Group = grouppb.Encode(calls)
}
