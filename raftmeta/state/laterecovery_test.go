package state

import (
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// takeOver lets the session die, and opens a file for writing in a new one, before its size is recovered.
func (f *fs) takeOver(ino uint64) {
	end := &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	f.id = f.session()
	op := &metapb.Open{Inode: ino, Mode: uint32(attr.OpenWrite)}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Open{Open: op}}), wire.StatusOK)
}

// reportUnsent reports a size, and that the first 100 bytes are still in the client.
func (f *fs) reportUnsent(ino uint64, size int64) {
	op := &metapb.Commit{Inode: ino, Size: size, Mtime: 1, Run: &metapb.Run{To: 100}, Unsent: 1}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: op}}), wire.StatusOK)
}

func (f *fs) recoverAt(ino uint64, size int64) {
	f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: ino, Size: size}}})
}

func TestOnlyTheEndOfADeadWritersFileIsDoubted(t *testing.T) {
	for _, size := range []int64{100, 1000} {
		f := newFS(t)
		f.play("create f")
		f.reportUnsent(f.ino("f"), size)
		f.takeOver(f.ino("f"))
		if got := f.stat("f").GetAttr().GetFilled(); got.GetDoubt() != (size == 100) {
			t.Errorf("a file of %d bytes has %v", size, got)
		}
	}
}

func TestALateRecoveryDoubtsNoLivingWriter(t *testing.T) {
	f := newFS(t)
	f.play("create f")
	f.takeOver(f.ino("f"))
	f.reportUnsent(f.ino("f"), 100)
	f.recoverAt(f.ino("f"), 0)
	if a := f.stat("f").GetAttr(); a.GetFilled().GetDoubt() || a.GetSize() != 100 {
		t.Errorf("the file has %v", a)
	}
}

func TestALateRecoveryUndoesNoTruncation(t *testing.T) {
	f := newFS(t)
	f.play("touch f; create tmp")
	root, ino := uint64(rfs.RootInode), f.ino("tmp")
	rename := &metapb.Rename{Parent: root, Name: []byte("tmp"), NewParent: root, NewName: []byte("f"), Flags: uint32(replaced.Owed)}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Rename{Rename: rename}}), wire.StatusOK)
	f.takeOver(ino)
	op := &metapb.Setattr{Inode: ino, Size: new(int64(0)), Tag: &metapb.Tag{Hlc: f.index + 1, Session: uint32(f.id)}}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: op}}), wire.StatusOK)
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}}}})
	f.id = f.session()
	f.recoverAt(ino, 100)
	f.tellFlushed(&metapb.Flushed{Index: f.index, Probed: []*metapb.Probed{{Inode: ino}}})
	if a := f.stat("f").GetAttr(); a.GetInode() != ino || a.GetSize() != 0 {
		t.Errorf("the emptied file %d is now %v", ino, a)
	}
}
