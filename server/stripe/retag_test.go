package stripe

import (
	"testing"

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
