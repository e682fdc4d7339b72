package state

import (
	"fmt"
	"testing"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// pack makes a file in the pack that all accounts share.
func (u user) pack(name string, off, size int64) {
	commit := &metapb.Commit{Size: size, Written: &size, Place: &metapb.Place{Pack: uint64(attr.PackOf(100)), Offset: off}}
	u.want(u.do(u.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: u.dir, Name: []byte(name), Mode: 0o644, Commit: commit}}}), wire.StatusOK)
}

func (u user) wantHeld(want int64) {
	u.t.Helper()
	if got := u.snapshotSet().GetHeld(); got != want {
		u.t.Errorf("the snapshots hold %d bytes, want %d", got, want)
	}
}

func TestSnapshotsHoldOnlyTheirOwnFilesOfAPack(t *testing.T) {
	f := newFS(t)
	mine, other := f.project("mine"), f.project("other")
	mine.setSchedule(day, 1, 0) // so that the set outlives its snapshots
	mine.pack("a", 0, 10)
	mine.pack("b", 10, 20)
	other.pack("kept", 30, 4000)
	other.snapshot("s")
	other.pack("large", 4030, 50000)
	for i := range 3 {
		mine.snapshot(fmt.Sprint(i))
		f.play("chmod mine/a 600; chmod mine/b 600")
	}
	f.play("unlink other/large; unlink other/kept")
	mine.wantHeld(0)
	f.play("unlink mine/a")
	other.wantHeld(4000)
	for _, name := range []string{"1", "0", "2"} {
		mine.wantHeld(10)
		mine.removeSnapshot(name)
		mine.dropVersions()
	}
	mine.wantHeld(0)
	other.removeSnapshot("s")
	other.dropVersions()
	for k := range f.pairs() {
		if k[0] == kPiece || k[0] == kObject {
			t.Errorf("key %q is left", k)
		}
	}
	f.checkBatched()
}

// Replicas of version 6 charge the whole pack. That charge ends with the versions, also if more come after the
// upgrade.
func TestHeldBytesAcrossTheUpgrade(t *testing.T) {
	f := newMachineAt(t, placement.Version6).fs()
	mine, other := f.project("mine"), f.project("other")
	mine.setSchedule(day, 1, 0)
	mine.pack("a", 0, 10)
	mine.pack("b", 10, 20)
	other.pack("large", 30, 4000)
	mine.snapshot("s")
	f.play("unlink mine/a; unlink other/large")
	mine.wantHeld(4010)
	f.raise()
	f.play("unlink mine/b")
	mine.removeSnapshot("s")
	mine.dropVersions()
	mine.wantHeld(0)
}

func TestSnapshotsHoldOnlyTheirPartOfAClonedFile(t *testing.T) {
	f := newFS(t)
	mine := f.project("mine")
	f.play("create large; create mine/part")
	f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: f.ino("large"), Size: 9000, Stripes: new(uint32(1))}}})
	f.shut(f.ino("large"), attr.OpenWrite, 0)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Clone{Clone: &metapb.Clone{Inode: f.ino("mine/part"), Source: f.ino("large"), Length: 100}}}), wire.StatusOK)
	f.shut(f.ino("mine/part"), attr.OpenWrite, 0)
	mine.snapshot("s")
	f.play("unlink large; unlink mine/part")
	mine.wantHeld(100)
}

// The snapshot that has the removed files is spared, also if another one comes before the leader looks.
func TestTheLastSnapshotBeforeARemovalIsSpared(t *testing.T) {
	f := newFS(t)
	p := f.project("p")
	p.setSchedule(0, 0, 5)
	p.pack("a", 0, 10)
	p.snapshot("old")
	p.snapshot("before")
	f.play("unlink p/a")
	p.snapshot("after")
	p.snapshot("later")
	for _, s := range p.snapshotSet().GetAll() {
		if (s.GetSpared() != 0) != (string(s.GetName()) == "before") {
			t.Errorf("the snapshot is %v", s)
		}
	}
	p.setPolicy(&metapb.Policy{Protect: new(true)})
	f.want(p.as(5).beginSnapshot("more"), wire.StatusPermission)
}
