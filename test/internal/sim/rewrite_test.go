package sim

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// snapshot makes one of the root, and returns its tag.
func (s *story) snapshot(name string) uint32 {
	s.Helper()
	root := &subtree.Scope{Service: s.c.admin, Dir: rfs.RootInode, IsDir: true}
	made, err := root.CreateSnapshot(s.ctx, name)
	s.must(err)
	return made.GetTag()
}

// putRefused writes p to a file while all disks are full, and closes it. The file has its size, and lacks the bytes.
func (a actor) putRefused(name string, p []byte) {
	a.s.Helper()
	f := a.open(name, client.OpenWrite)
	a.s.must(f.Sync(a.s.ctx))
	_, err := f.WriteAt(a.s.ctx, p, f.Size())
	a.s.must(err)
	var leave []func()
	for _, d := range a.s.c.stores {
		leave = append(leave, d.disk.Crowd(100<<20))
	}
	time.Sleep(targetLease) // until the targets have measured that
	if err := errors.Join(f.Sync(a.s.ctx), f.Close(a.s.ctx)); !errors.Is(err, rfs.ErrNoSpace) {
		a.s.Fatalf("full disks took the bytes: %v", err)
	}
	for _, f := range leave {
		f()
	}
	a.s.must(a.s.c.heal(a.s.ctx))
	time.Sleep(recovery)
}

func (a actor) expectLost(ino rfs.InodeID, off int64) {
	a.s.Helper()
	f, err := a.Open(a.s.ctx, ino, client.OpenRead)
	a.s.must(err)
	if _, err := f.ReadAt(a.s.ctx, make([]byte, 1), off); !errors.Is(err, rfs.ErrCorrupt) {
		a.s.Errorf("read of a lost byte at %d of %v: %v", off, ino, err)
	}
	a.s.must(f.Close(a.s.ctx))
}

func TestRefusedBytesAreNoZerosInASnapshot(t *testing.T) {
	tell(t, func(s *story) {
		s.actor("a").putRefused("f", letters(2*cell))
		tag, b := s.snapshot("s"), s.actor("b")
		f := b.open("f", client.OpenWrite)
		b.expectLost(f.Inode(), 0)
		b.expectLost(attr.InSnapshot(tag, f.Inode()), 0)
	})
}

// A file whose bytes were lost is to be written again. That also works in place when a snapshot shares the loss. The bytes before it stay.
func TestALostStripeIsWrittenAgainAfterASnapshot(t *testing.T) {
	for _, kept := range variants(0, 100) {
		tell(t, func(s *story) {
			a, b := s.actor("a"), s.actor("b")
			a.put("f", letters(kept))
			a.putRefused("f", letters(2*cell-kept))
			tag := s.snapshot("s")
			f, err := b.Lookup(s.ctx, s.dir, "f")
			s.must(err)
			b.putAt("f", letters(cell-kept), int64(kept))
			b.expectLost(f.Inode, cell)
			b.putAt("f", letters(cell), cell)
			b.expect("f", letters(2*cell))
			b.expectLost(attr.InSnapshot(tag, f.Inode), cell)
		})
	}
}

// Before cluster version 7 a write copies its stripe. That can neither leave out bytes behind a loss, nor make zeros of that.
func TestASharedStripeWithBytesBehindALossTakesNoWrite(t *testing.T) {
	tellSeed(t, 1, placement.Version5, func(s *story) {
		a := s.actor("a")
		a.putRefused("f", letters(cell))
		a.put("f", letters(100))
		s.snapshot("s")
		f := a.open("f", client.OpenRead|client.OpenWrite)
		if _, err := f.WriteAt(s.ctx, letters(1), cell); !errors.Is(err, rfs.ErrCorrupt) {
			t.Errorf("write: %v", err)
		}
		a.expectLost(f.Inode(), 0)
		p := make([]byte, 100)
		if _, err := f.ReadAt(s.ctx, p, cell); err != nil || !bytes.Equal(p, letters(100)) {
			t.Errorf("the bytes behind the loss are gone: %v", err)
		}
	})
}
