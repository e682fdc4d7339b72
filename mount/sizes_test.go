package mount

import (
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

func TestNoByteIsStoredIntoAMappedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		grows := func(ino rfs.InodeID) bool { // beside a second thread
			s.tell(&attr.Attr{Inode: ino, Mode: unix.S_IFREG, Size: 1}, 1)
			return s.tell(&attr.Attr{Inode: ino, Mode: unix.S_IFREG, Size: 2}, 2)
		}
		mapped, other := rfs.InodeID(2), rfs.InodeID(3)
		for s.entry(other) != s.entry(mapped) {
			other++
		}
		s.noteMapped(mapped)
		if !grows(other) {
			t.Error("the size of a file without mappings is not raised")
		}
		if grows(mapped) {
			t.Error("a file lost its mapping when another took its entry")
		}
		if s.forget(mapped); !grows(mapped) {
			t.Error("a file that the kernel forgot counts as mapped")
		}
	})
}

// The kernel may have ignored a new size while pages were dropped, also in a single thread.
func TestSizesBesideDroppedPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		tell := func(size int64) bool { return s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: size}, 1) }
		if tell(100) || tell(200) {
			t.Error("the kernel has heard of each size, and the file has only grown")
		}
		if s.noteDrop(2); !tell(300) {
			t.Error("the kernel surely has a size that came beside a drop")
		}
	})
}

// Processes that take turns at a log would else pay an open and a read for each line.
func TestTheKernelKnowsItsOwnAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		tell := func(size int64, pid uint32) bool {
			return s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: size}, pid)
		}
		tell(100, 1)
		if s.noteAppend(2, 200); tell(200, 2) {
			t.Error("the size is raised after an append on this node")
		}
		if s.noteAppend(2, 300); !tell(350, 1) {
			t.Error("the size is not raised over another client's append")
		}
	})
}

func TestNoStoreUndoesATruncation(t *testing.T) {
	s := &sizes{store: func(uint64, int64, byte) {}}
	stores := func(size int64) bool { return s.storeLast(2, 99, 1, func() int64 { return size }) }
	cut := s.beginTruncate(2)
	if stores(100) {
		t.Error("a byte is stored during a truncation")
	}
	if cut.endTruncate(); stores(99) || !stores(100) {
		t.Error("a byte is stored behind the end, or none before it")
	}
}
