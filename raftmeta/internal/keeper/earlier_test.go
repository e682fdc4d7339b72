package keeper

import (
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/state"
)

// Two targets hear of removed files. One restarts before the other has deleted them, so it hears of them again before
// the queue drops them.
func TestATargetOfTheFirstVersionHearsAgainAfterARestart(t *testing.T) {
	a, b := rfs.TargetID{1}, rfs.TargetID{2}
	m := &placement.Map{Version: placement.Version1, Targets: []placement.Target{{ID: a, Since: 1}, {ID: b, Since: 1}}}
	stored := map[rfs.TargetID]state.PurgeCursor{a: {At: 3}, b: {At: 3}}
	f := firstCursors{a: {at: 7, since: 1}}
	check := func(when string, wantA, wantB uint64, wantStored uint64) {
		t.Helper()
		if now := f.now(m, stored); now[a].At != wantA || now[b].At != wantB {
			t.Errorf("%s: the cursors are %v, want %d and %d", when, now, wantA, wantB)
		}
		cs := f.toStore(m, stored)
		if wantStored == 0 && cs != nil || wantStored > 0 && (len(cs) != 2 || cs[0].GetSeq() != wantStored || cs[1].GetSeq() != wantStored) {
			t.Errorf("%s: %v is to be stored, want %d", when, cs, wantStored)
		}
	}
	check("one has heard", 7, 3, 0)
	m.Targets[0].Since = 2
	f[b] = firstCursor{at: 7, since: 1}
	check("it restarted, and the other has heard", 3, 7, 0)
	f[a] = firstCursor{at: 7, since: 2}
	check("both have heard", 7, 7, 7)
}
