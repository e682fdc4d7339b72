package state

import (
	"testing"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
)

func TestAFullerPackIsRewrittenOnlyIfThatFreesSpace(t *testing.T) {
	for _, keeper := range []string{"none", "backup", "snapshot", "version 8"} {
		version := placement.Newest
		if keeper == "version 8" {
			version = placement.Version8
		}
		u := newMachineAt(t, version).fs().project("d")
		for i, name := range []string{"a", "b", "c"} {
			u.pack(name, int64(i)*5000, 5000)
		}
		switch keeper {
		case "backup":
			u.do(0, (&grouppb.Command{Op: &grouppb.Command_KeepPacks{KeepPacks: &grouppb.KeepPacks{Length: day}}}).Wrap())
		case "snapshot":
			u.snapshot("s")
		}
		u.play("unlink d/b")
		if packs, _, err := u.s.WastefulPacks(0, 0.4, 1); err != nil || len(packs) > 0 {
			t.Errorf("a third is unused, and %v, %v are listed", packs, err)
		}
		rep := u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: &metapb.Repack{Pack: uint64(attr.PackOf(100))}}})
		if (rep.GetStatus() == 0) != (keeper == "none") {
			t.Errorf("%s: the answer is %v", keeper, rep)
		}
	}
}

func TestAMergeKeepsAllItsOldPacksForABackup(t *testing.T) {
	u := newFS(t).project("d")
	u.pack("a", 5000, 10)
	other := uint64(attr.PackOf(200))
	commit := &metapb.Commit{Size: 10, Written: new(int64(10)), Place: &metapb.Place{Pack: other}}
	u.do(u.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: u.dir, Name: []byte("b"), Commit: commit}}})
	op := &metapb.Repack{Pack: uint64(attr.PackOf(100)), Files: []*metapb.Moved{
		{Inode: u.ino("d/a"), From: 5000}, {Inode: u.ino("d/b"), Pack: other, To: 10},
	}}
	op.Next = uint64(u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}}).GetOffset())
	u.do(0, (&grouppb.Command{Op: &grouppb.Command_KeepPacks{KeepPacks: &grouppb.KeepPacks{Length: day}}}).Wrap())
	u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
	if at := u.stat("d/b").GetAttr().GetPlace(); at.GetPack() != op.GetNext() || at.GetOffset() != 10 || u.isPurged(attr.PackOf(200)) {
		t.Errorf("the file is at %v; its old pack is deleted: %v", at, u.isPurged(attr.PackOf(200)))
	}
}
