package state

import (
	"math"
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// A pack lives as long as a file has its bytes there: under any name, open without one, or not yet written anew.
func TestPacks(t *testing.T) {
	f := newFS(t)
	pack := attr.PackOf(100)
	create := func(name string, off int64) {
		op := &metapb.Create{Parent: uint64(rfs.RootInode), Name: []byte(name), Mode: 0o644, Commit: &metapb.Commit{
			Size: 10, Written: new(int64(10)), Place: &metapb.Place{Pack: uint64(pack), Start: 1, Offset: off},
		}}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: op}}), wire.StatusOK)
	}
	for i, name := range []string{"unlinked", "replaced", "cut", "written", "linked", "open"} {
		create(name, int64(i)*10)
	}
	purged := func() bool {
		t.Helper()
		queue, _, err := f.s.Queued(0, 100)
		metatest.OK(t, err)
		for _, p := range queue {
			if p.Inode == pack {
				return true
			}
		}
		return false
	}
	written, cut := f.ino("written"), f.ino("cut")
	if a := f.stat("written").GetAttr(); a.GetSize() != 10 || a.GetPlace().GetOffset() != 30 || a.GetHoles() != 0 {
		t.Errorf("a packed file has the attributes %v", a)
	}
	open := f.ino("open")
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: open, Mode: uint32(attr.OpenRead)}}}), wire.StatusOK)
	f.run("touch new")
	for _, step := range []func(){
		func() { f.run("unlink unlinked") },
		func() { f.run("rename new replaced") },
		func() {
			set := &metapb.Setattr{Inode: cut, Size: new(int64(0)), Tag: &metapb.Tag{Hlc: 1, Session: 1, Seq: 1}}
			f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: set}}), wire.StatusOK)
		},
		func() {
			for range 2 { // two clients may report it
				f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: written, Size: 10, Place: &metapb.Place{}}}}), wire.StatusOK)
			}
		},
		func() { f.run("link linked again"); f.run("unlink linked"); f.run("unlink open") },
		func() { f.run("unlink again") },
	} {
		if purged() {
			t.Fatal("the pack is to be deleted, and has files")
		}
		step()
	}
	if purged() {
		t.Error("the pack is to be deleted, and a file in it is open")
	}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: open, Mode: uint32(attr.OpenRead | attr.Unwritten)}}}}}), wire.StatusOK)
	if !purged() {
		t.Error("the pack is empty, and not to be deleted")
	}
	f.check()
}

// A pack that is under half full is rewritten: the files that it still has move, and it goes with the last of them.
func TestRepack(t *testing.T) {
	f := newFS(t)
	pack := attr.PackOf(100)
	names := []string{"a", "b", "c", "d"}
	for i, name := range names {
		op := &metapb.Create{Parent: uint64(rfs.RootInode), Name: []byte(name), Mode: 0o644, Commit: &metapb.Commit{
			Size: 5000, Written: new(int64(5000)), Place: &metapb.Place{Pack: uint64(pack), Start: 1, Offset: int64(i) * 5000},
		}}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: op}}), wire.StatusOK)
	}
	sparse := func(want ...PackedFile) SparsePack {
		t.Helper()
		packs := metatest.Must[[]SparsePack](t)(f.s.SparsePacks(math.MaxInt64, 10))
		if len(packs) != min(len(want), 1) || f.s.Summary().Sparse != len(packs) {
			t.Fatalf("the sparse packs are %+v, want one with %+v", packs, want)
		}
		if len(packs) == 0 {
			return SparsePack{}
		}
		if !slices.Equal(packs[0].Files, want) || packs[0].Layout.Start != 1 {
			t.Fatalf("the sparse packs are %+v, want one with %+v", packs, want)
		}
		return packs[0]
	}
	queued := func(id rfs.InodeID) bool {
		t.Helper()
		queue, _, err := f.s.Queued(0, 100)
		metatest.OK(t, err)
		return slices.ContainsFunc(queue, func(p Purge) bool { return p.Inode == id })
	}
	do := func(next uint64, st wire.Status, files ...*metapb.Moved) rfs.InodeID {
		t.Helper()
		rep := f.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: &metapb.Repack{Pack: uint64(pack), Next: next, Files: files}}})
		f.want(rep, st)
		return rfs.InodeID(rep.GetOffset())
	}
	b, d := rfs.InodeID(f.ino("b")), rfs.InodeID(f.ino("d"))
	do(0, wire.StatusStale) // all of it is left
	f.run("unlink a")
	f.run("unlink c")
	sparse()
	f.run("unlink b")
	sparse(PackedFile{d, 15000, 5000})
	moved := []*metapb.Moved{{Inode: uint64(b), From: 5000}, {Inode: uint64(d), From: 15000}}

	open := func(mode attr.OpenMode) {
		t.Helper()
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(d), Mode: uint32(mode)}}}), wire.StatusOK)
	}
	closeIt := func() {
		t.Helper()
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(d), Mode: uint32(attr.OpenRead)}}}}}), wire.StatusOK)
	}
	open(attr.OpenRead)
	do(0, wire.StatusWouldBlock, moved...) // a session caches the place
	closeIt()

	first := do(0, wire.StatusOK, moved...)
	second := do(0, wire.StatusOK, moved...)
	if first == second || !queued(first) || queued(second) {
		t.Errorf("attempts have the packs %v and %v, and the second one must not delete its own", first, second)
	}
	do(uint64(first), wire.StatusStale, moved...)
	open(attr.OpenRead) // after the copy
	do(uint64(second), wire.StatusOK, moved...)
	if !queued(second) || queued(pack) {
		t.Error("a file that a session caches has moved")
	}
	closeIt()
	third := do(0, wire.StatusOK, moved...)
	do(uint64(third), wire.StatusOK, moved...)
	if at := f.stat("d").GetAttr().GetPlace(); at.GetPack() != uint64(third) || at.GetOffset() != 0 || !queued(pack) || queued(third) {
		t.Errorf("the file that is left has the place %v", at)
	}
	sparse()
	do(uint64(third), wire.StatusStale, moved...)
	f.run("unlink d")
	if !queued(third) {
		t.Error("the new pack is empty, and not to be deleted")
	}
	f.check()
}
