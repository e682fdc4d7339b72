package peer

import (
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/placement"
	"rfs/server/stripe"
)

// Member 1 has stored position 20 for member 0, whose first answer says 10 of the same run.
func TestAMemberIsBehindInItsPresentRun(t *testing.T) {
	type positions = []chunkstore.Position
	for name, x := range map[string]struct {
		second chunkstore.Position
		valid  bool
	}{
		"a round has ended between the answers": {chunkstore.Position{Run: 7, Seq: 20}, true},
		"it was put back with its memory":       {chunkstore.Position{Run: 7, Seq: 11}, false},
		"it has restarted":                      {chunkstore.Position{Run: 9, Seq: 99}, false},
	} {
		ids := []rfs.TargetID{{1}, {2}}
		c := &Changes{
			slot: Slot{Slot: &placement.Slot{Members: ids}}, targets: ids, sets: make([]changeSet, 2),
			view: stripe.View{K: 1, M: 1, Members: []stripe.Member{{Pos: 0}, {Pos: 1}}},
		}
		first, other := chunkstore.Position{Run: 7, Seq: 10}, chunkstore.Position{Run: 8, Seq: 5}
		answers := [][]changeSet{
			{{runs: positions{first}, agreed: positions{first, other}}, {runs: positions{x.second}}},
			{{runs: positions{other}, agreed: positions{{Run: 7, Seq: 20}, other}}},
		}
		err := c.fetch(func(i int, into *changeSet) error {
			*into, answers[i] = answers[i][0], answers[i][1:]
			return nil
		})
		if err != nil || c.Valid(0) != x.valid || !c.Valid(1) || c.Mark(0) != first {
			t.Errorf("%s: valid %v and %v, mark %v: %v", name, c.Valid(0), c.Valid(1), c.Mark(0), err)
		}
	}
}
