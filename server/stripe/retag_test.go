package stripe

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A leader has completed a write on one member, just when its client gave it a higher tag on the others. That member alone is
// readable, and has told the client that the write is done. The write must not be lost.
func TestAWriteThatIsCompleteUnderItsOldTagOnly(t *testing.T) {
	version := func(hlc uint64, seq uint32, state wire.State) Version {
		return Version{ID: ID{rfs.Tag{HLC: hlc, Session: 1, Seq: seq}, wire.Full}, State: state, W: rfs.ShardSet{15}}
	}
	old, retagged := version(10, 1, wire.Complete), version(20, 1, wire.Prepared)
	v := &View{K: 2, M: 2, Sync: true, Members: []Member{{Pos: 0, Whole: true}, {Pos: 1}, {Pos: 2}, {Pos: 3, Readable: true}}}
	held := [][]Version{{retagged}, {retagged}, {retagged}, {old}}
	if p := Decide(v, retagged.Tag, rfs.Tag{}, held); len(p.Drops) > 0 || len(p.Repairs) != 1 || len(p.Commits) != 4 || p.Result.Newest != retagged.Tag {
		t.Errorf("with both tags below the floor: %+v", p)
	}
	if p := Decide(v, old.Tag, rfs.Tag{}, held); len(p.Drops) > 0 || p.Result.Settled {
		t.Errorf("with the higher tag above the floor: %+v", p)
	}
	held[2] = []Version{old} // that is enough to build it, and later writes may lie between the two tags
	if p := Decide(v, retagged.Tag, rfs.Tag{}, held); len(p.Drops) != 2 || p.Drops[0].ID != retagged.ID || p.Result.Newest != old.Tag {
		t.Errorf("with the old tag on two members: %+v", p)
	}
}

// One member has refused a write, since a leader is resolving it. The client's RETAGs reach any of the others, before any action of the leader.
// A member that has the write complete tells the client that it is done. From then on no member may be without the write, and it must not get stuck.
func TestRetagWhileALeaderCompletes(t *testing.T) {
	if err := searchRetags(func(n *node) rfs.Tag { return n.floor }); err != nil {
		t.Error(err)
	}
	if searchRetags(func(*node) rfs.Tag { return rfs.Tag{} }) == nil {
		t.Error("the search finds no loss if a RETAG ignores the floor")
	}
}

func searchRetags(floor func(*node) rfs.Tag) error {
	for _, k := range []int{2, 4} {
		for _, kind := range []wire.Kind{wire.Full, wire.Partial} {
			for reached := range 1 << (k + 1) {
				for when := range 3 * (k + 2) {
					if err := retagWhileResolving(k, kind, reached<<1, when, floor); err != nil {
						return fmt.Errorf("%d+2, %v, members %b before action %d: %w", k, kind, reached<<1, when, err)
					}
				}
			}
		}
	}
	return nil
}

func retagWhileResolving(k int, kind wire.Kind, reached, when int, floor func(*node) rfs.Tag) (err error) {
	c := newCluster(k, 2)
	old := Version{ID: ID{rfs.Tag{HLC: 10, Session: 1, Seq: 1}, kind}, State: wire.Prepared, W: rfs.ShardSet{1<<(k+2) - 1}}
	next := old
	next.Tag.HLC = 20
	for _, n := range c.nodes[1:] {
		n.put(old)
	}
	isComplete := func(n *node) bool {
		return slices.ContainsFunc(n.held, func(v Version) bool { return v.State == wire.Complete })
	}
	check := func(int) bool {
		if err == nil && slices.ContainsFunc(c.nodes, isComplete) && slices.ContainsFunc(c.nodes, func(n *node) bool { return len(n.held) == 0 }) {
			err = fmt.Errorf("a member lacks a complete write:\n%s", c.dump())
		}
		return true
	}
	c.resolve(old.Tag, false, func(i int) bool {
		for _, n := range c.nodes {
			if i != when || reached&(1<<n.pos) == 0 {
				continue
			}
			switch verdict, _ := AdmitRetag(old.ID, next.Tag, 1, n.held, floor(n), Turn{}, time.Time{}); verdict {
			case Accept:
				find(n.held, old.ID).Tag = next.Tag
			case Gone:
				n.prepare(next, false)
			default:
			}
		}
		return check(i)
	})
	done := slices.ContainsFunc(c.nodes, isComplete)
	res, _ := c.resolve(next.Tag, false, check)
	if !res.Settled || done && slices.ContainsFunc(c.nodes, func(n *node) bool { return !isComplete(n) }) {
		return fmt.Errorf("the write is not complete everywhere:\n%s", c.dump())
	}
	return err
}
