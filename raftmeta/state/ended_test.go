package state

import (
	"slices"
	"testing"

	"rfs/raftmeta/metapb"
)

// A daemon counts as refusing all sessions up to its cursor, so the cursor passes no end of which the daemon is not
// told.
func TestADaemonThatFellBehindHearsOfAllEnds(t *testing.T) {
	m := newMachine(t).pool()
	end := func(ids ...uint32) {
		m.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: ids}}})
	}
	dead, alive := uint32(m.session()), uint32(m.session())
	cursor := m.s.HeartbeatReply(&metapb.Heartbeat{TakesOpen: true}, 0).GetEndedCursor()
	end(dead)
	var others []uint32
	for range maxEnded {
		others = append(others, uint32(m.session()))
	}
	end(others...)
	for name, h := range map[string]*metapb.Heartbeat{
		"that was away":             {EndedSince: cursor, TakesOpen: true},
		"that starts":               {TakesOpen: true},
		"that knows a lost state":   {EndedSince: 1 << 20, TakesOpen: true},
		"of version 2 that is back": {EndedSince: cursor},
	} {
		rep := m.s.HeartbeatReply(h, 0)
		ended := func(id uint32) bool {
			return slices.Contains(rep.GetEnded(), id) || id < rep.GetEndedBelow() && !slices.Contains(rep.GetOpen(), id)
		}
		last := others[len(others)-1]
		if !ended(dead) || !ended(last) || ended(alive) || ended(last+1) || !h.GetTakesOpen() && rep.GetEndedBelow() != 0 {
			t.Errorf("a daemon %s hears of %d ends, and of all below %d but %v", name, len(rep.GetEnded()), rep.GetEndedBelow(), rep.GetOpen())
		}
		h.EndedSince = rep.GetEndedCursor()
		if rep = m.s.HeartbeatReply(h, 0); len(rep.GetEnded()) > 0 || rep.GetEndedBelow() != 0 {
			t.Errorf("a daemon %s is told again", name)
		}
	}
}
