package state

import (
	"testing"

	"rfs"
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
		if rep.GetStatus() != 0 {
			continue
		}
		listed, next := u.s.Summary().Sparse, rfs.InodeID(rep.GetOffset())
		u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: &metapb.Repack{Pack: uint64(attr.PackOf(100)), Next: uint64(next)}}})
		if listed != 1 || u.s.Summary().Sparse != 0 || !u.isPurged(next) {
			t.Errorf("%d attempts were listed; the abandoned one is deleted: %v", listed, u.isPurged(next))
		}
	}
}

func TestAMergeKeepsAllItsOldPacksForABackup(t *testing.T) {
	u := newFS(t).project("d")
	u.pack("a", 5000, 10)
	other := uint64(attr.PackOf(200))
	commit := &metapb.Commit{Size: 10, Written: new(int64(10)), Place: &metapb.Place{Pack: other, Offset: 5000}}
	u.do(u.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: u.dir, Name: []byte("b"), Commit: commit}}})
	op := &metapb.Repack{Pack: uint64(attr.PackOf(100)), Files: []*metapb.Moved{
		{Inode: u.ino("d/a"), From: 5000}, {Inode: u.ino("d/b"), Pack: other, From: 5000, To: 10},
	}}
	op.Next = uint64(u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}}).GetOffset())
	u.do(0, (&grouppb.Command{Op: &grouppb.Command_KeepPacks{KeepPacks: &grouppb.KeepPacks{Length: day}}}).Wrap())
	again := &metapb.Repack{Pack: op.GetPack(), Files: op.GetFiles()}
	if u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: again}}).GetStatus() == 0 {
		t.Fatal("a merge begins that would free nothing")
	}
	u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}})
	if at := u.stat("d/b").GetAttr().GetPlace(); at.GetPack() != op.GetNext() || at.GetOffset() != 10 || u.isPurged(attr.PackOf(200)) {
		t.Errorf("the file is at %v; its old pack is deleted: %v", at, u.isPurged(attr.PackOf(200)))
	}
}
