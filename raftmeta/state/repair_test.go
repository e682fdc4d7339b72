package state

import (
	"testing"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (f *fs) repair(r *metapb.Repair, want wire.Status) {
	f.t.Helper()
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_Repair{Repair: r}}), want)
}

// A repair does nothing to an inode that has changed since it was checked, nor to a name whose inode exists.
func TestRepairOfWhatIsRight(t *testing.T) {
	f := newFS(t)
	f.run("create a")
	ino, was := f.ino("a"), f.stat("a").GetAttr()
	f.run("link a b")
	f.repair(&metapb.Repair{Inode: ino, Change: was.GetChange(), Links: 1}, wire.StatusInvalid)
	f.repair(&metapb.Repair{Inode: ino, Dir: uint64(rfs.RootInode), Name: []byte("a")}, wire.StatusInvalid)
	f.repair(&metapb.Repair{Inode: ino + 1}, wire.StatusStale)
	if a := f.stat("a").GetAttr(); a.GetNlink() != 2 {
		t.Errorf("%v", a)
	}
	f.check()
}

// A name that has lost its inode is removed, or gets a new one with the layout and size that the targets found.
func TestRepairOfNames(t *testing.T) {
	f := newFS(t)
	lose := func(name string) uint64 {
		t.Helper()
		f.run("create " + name)
		ino := f.ino(name)
		f.index++
		_, err := f.s.Update(f.index, 1, func(t *Tx) error {
			t.del(keyOf(t.half, kInode).ino(rfs.InodeID(ino)))
			f.s.cluster.counters.Inodes--
			return nil
		})
		metatest.OK(t, err)
		return ino
	}
	root := uint64(rfs.RootInode)
	f.repair(&metapb.Repair{Inode: lose("a"), Dir: root, Name: []byte("a")}, wire.StatusOK)
	l := &metapb.Layout{K: 4, M: 2, Start: 3, Unit: 1 << 20, Cell: 128 << 10}
	f.repair(&metapb.Repair{Inode: lose("b"), Dir: root, Name: []byte("b"), Layout: l, Size: 77}, wire.StatusOK)
	if a := f.stat("b").GetAttr(); a.GetSize() != 77 || a.GetLayout().GetStart() != 3 || a.GetNlink() != 1 {
		t.Errorf("%v", a)
	}
	if st := wire.Status(f.stat("a").GetStatus()); st != wire.StatusNotFound {
		t.Errorf("the name without a file: %v", st)
	}
	f.check()
}
