package state

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// replaceUnsynced renames a new file with unsynced bytes over d/f, and returns it.
func (f *fs) replaceUnsynced() uint64 {
	f.run("create d/tmp")
	ino := f.ino("d/tmp")
	commit := &metapb.Commit{Inode: ino, Size: 1, Mtime: 1, Unsynced: uint32(f.s.Map().Epoch)}
	op := &metapb.Close{Files: []*metapb.CloseOne{{Inode: ino, Mode: uint32(attr.OpenWrite), Commit: commit}}}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Close{Close: op}}), wire.StatusOK)
	f.run("rename d/tmp d/f")
	return ino
}

// loseWrites makes the map say that all slots have lost writes, some epochs later.
func (f *fs) loseWrites(epochs rfs.Epoch) { f.lose(epochs, 0) }

func (f *fs) lose(epochs, forfeitedAt rfs.Epoch) {
	m := *f.s.Map()
	m.Epoch, m.Pools = m.Epoch+epochs, slices.Clone(m.Pools)
	m.Pools[0].Slots = slices.Clone(m.Pools[0].Slots)
	for i := range m.Pools[0].Slots {
		s := &m.Pools[0].Slots[i]
		s.Epoch++
		s.Lost.End, s.ForfeitedAt = s.Epoch, forfeitedAt
	}
	f.index++
	_, err := f.s.Update(f.index, 1, func(t *Tx) error { t.index = f.index; f.s.changeMap(t, &m); return nil })
	metatest.OK(f.t, err)
}

func (f *fs) tellFlushed(op *metapb.Flushed) {
	f.t.Helper()
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_Flushed{Flushed: op}}), wire.StatusOK)
	f.checkCounters()
	again := New(f.s.staged.db)
	metatest.OK(f.t, again.OpenHalf(f.s.half))
	mirror := func(ns *names) []any {
		return []any{ns.fallbacks.of, ns.fallbacks.kept, ns.fallbacks.doubted, ns.unsynced.losses, ns.unsynced.flushed}
	}
	if a, b := mirror(&f.s.names), mirror(&again.names); !reflect.DeepEqual(a, b) {
		f.t.Errorf("the mirrors are %v, and their keys say %v", a, b)
	}
}

func TestAReplacedFileStaysUntilTheNewOneIsDurable(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	f.quota("d", attr.Quota{Files: 10})
	f.run("touch d/f")
	old, before := f.ino("d/f"), f.index
	expect := func(when string, kept, withheld bool) {
		t.Helper()
		a := metatest.Must[*attr.Attr](t)(f.s.Attr(rfs.InodeID(old)))
		waits, files := f.stat("d/f").GetPaused() != 0, f.usage("d").Used.Files
		if (a != nil) != kept || waits != withheld || files != 2 {
			t.Errorf("%s: the old file is %v, look-ups wait: %v, and %d files count", when, a, waits, files)
		}
	}
	ino := f.replaceUnsynced()
	f.tellFlushed(&metapb.Flushed{Index: before, All: true, Durable: []uint64{ino}})
	expect("after an earlier flush", true, false)
	f.loseWrites(1)
	f.tellFlushed(&metapb.Flushed{Index: f.index, All: true, Durable: []uint64{ino}})
	expect("after a loss and a flush", true, true)
	f.s.names.fallbacks.SetOverdue(true)
	expect("when the verdict is overdue", true, false)
	f.s.names.fallbacks.SetOverdue(false)
	before = f.index
	f.loseWrites(1)
	f.tellFlushed(&metapb.Flushed{Index: before, Probed: []*metapb.Probed{{Inode: ino}}})
	expect("after a probe that another loss has overtaken", true, true)
	f.tellFlushed(&metapb.Flushed{Index: f.index, Probed: []*metapb.Probed{{Inode: ino, Damaged: true, Gone: true}}})
	if expect("after the fall back", true, false); f.ino("d/f") != old {
		t.Error("the old file has not got its name back")
	}
	ino = f.replaceUnsynced()
	f.loseWrites(placement.EpochLeap)
	expect("after a restore", true, false)
	f.tellFlushed(&metapb.Flushed{Index: f.index, Durable: []uint64{ino}})
	expect("after a flush", false, false)
}

// The service does not hear of an fsync, so the new file may have been durable.
func TestAForfeitRevertsNoRename(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	f.run("touch d/f")
	old := f.ino("d/f")
	ino := f.replaceUnsynced()
	f.lose(1, f.s.Map().Epoch+1)
	f.tellFlushed(&metapb.Flushed{Index: f.index, Probed: []*metapb.Probed{{Inode: ino, Damaged: true, Gone: true}}})
	if f.ino("d/f") != ino || f.ino(fmt.Sprint("d/f.old-", old)) != old {
		t.Error("the name has the old bytes, or these are gone")
	}
}

func TestAReplacedFileGoesAtOnceBeforeVersion9(t *testing.T) {
	f := newMachineAt(t, placement.Version8).fs()
	f.run("touch f")
	f.run("create tmp")
	old := f.ino("f")
	f.run("rename tmp f")
	if a := metatest.Must[*attr.Attr](t)(f.s.Attr(rfs.InodeID(old))); a != nil {
		t.Errorf("the old file is still there: %v", a)
	}
}

func TestAReplacedFileStaysUntilTheNewOneIsReported(t *testing.T) {
	f := newFS(t)
	f.run("touch f")
	f.run("create tmp")
	old := f.ino("f")
	f.run("rename tmp f")
	f.tellFlushed(&metapb.Flushed{Index: f.index, All: true, Durable: []uint64{f.ino("f")}})
	if metatest.Must[*attr.Attr](t)(f.s.Attr(rfs.InodeID(old))) == nil {
		t.Error("a flush has freed the old file, although the writer has reported no byte of the new one")
	}
}

// The writer dies with the bytes that it owes. Its file goes, unless another client has given it a size since.
func TestAnOwedFileWithASizeStaysAsDamaged(t *testing.T) {
	for _, truncated := range []bool{false, true} {
		f := newFS(t)
		f.play("touch f; create tmp")
		root, old, ino := uint64(rfs.RootInode), f.ino("f"), f.ino("tmp")
		rename := &metapb.Rename{
			Parent: root, Name: []byte("tmp"), NewParent: root, NewName: []byte("f"), Flags: uint32(replaced.Owed),
		}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Rename{Rename: rename}}), wire.StatusOK)
		end := &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}
		f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
		f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: ino}}})
		if f.id = f.session(); truncated {
			op := &metapb.Setattr{Inode: ino, Size: new(int64(5)), Tag: &metapb.Tag{Hlc: f.index + 1, Session: uint32(f.id)}}
			f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: op}}), wire.StatusOK)
		}
		f.tellFlushed(&metapb.Flushed{Index: f.index, Probed: []*metapb.Probed{{Inode: ino}}})
		aside := f.stat(fmt.Sprint("f.damaged-", ino)).GetAttr()
		if f.ino("f") != old || (aside.GetInode() == ino) != truncated {
			t.Errorf("truncated %v: f is inode %d, want %d, and the damaged file is %v", truncated, f.ino("f"), old, aside)
		}
	}
}
