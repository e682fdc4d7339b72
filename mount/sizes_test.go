package mount

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/handover"
	"rfs/raftmeta/attr"
)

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

// The mount's own open of a file makes the kernel ignore the pending reply, which may be the first in the table.
func TestSizesBesideTheMountsOwnOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer null.Close()
		wait, _ := null.SyscallConn() // it fails only for nil
		fs := newFileSystem(t.Context(), Config{})
		r := &ownRequests{fs, &ownFiles{dev: &device{wait: wait}}}
		for ino, known := range map[rfs.InodeID]bool{2: true, 3: false} {
			fs.kept.open(ino, &file{access: unix.O_RDWR}, 0, 0)
			a := &attr.Attr{Inode: ino, Mode: unix.S_IFREG, Size: 100, Writers: true}
			if known {
				fs.sizes.tell(a, 1)
			}
			a.Size++
			r.describe(uint64(ino), &ownFile{ino: ino})
			if fs.sizes.tell(a, 1); !fs.mayMiss(a, 1) {
				t.Errorf("the kernel surely has the size of file %d", ino)
			}
		}
	})
}

func TestAReadGivesTheSizeThatAnotherThreadMayNotHaveApplied(t *testing.T) {
	const asker, reader = 1, 2
	for name, c := range map[string]struct {
		grown  int64
		pause  time.Duration
		thread uint32
		want   bool
	}{
		"another thread":  {200, 0, reader, true},
		"the same thread": {200, 0, asker, false},
		"much later":      {200, crowdTime, reader, false},
		"the same size":   {100, 0, reader, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := new(sizes)
			s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 100}, asker)
			s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: c.grown}, asker)
			time.Sleep(c.pause)
			if size, ok := s.takeUnread(2, c.thread); ok != c.want || ok && size != c.grown {
				t.Errorf("%s: %d, %v", name, size, ok)
			}
			if _, ok := s.takeUnread(2, c.thread); ok {
				t.Errorf("%s: the next READ gives the size again", name)
			}
		})
	}
}

// The guards of the last page rely on the lowest size, however long ago the LOOKUP was.
func TestTheSizeInAnIgnoredLookupDoesNotCount(t *testing.T) {
	const old, grown = 100, 2000
	synctest.Test(t, func(t *testing.T) {
		fs, h := newFileSystem(t.Context(), Config{}), new(file)
		fs.pages.drop, fs.pages.buffered.on = func(uint64, int64, int64) {}, true
		fs.kept.open(2, h, 0, 0)
		h.kept.buffering.Add(1)
		fs.sizes.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: old}, 1)
		fs.fillFound(new(fuse.EntryOut), &fuse.InHeader{NodeId: 1}, "f", &attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: grown}, 0)
		time.Sleep(2 * crowdTime)
		if size := fs.sizes.lowest(2); size != old {
			t.Errorf("the kernel surely has %d bytes", size)
		}
	})
}

func TestTheSizeOfAFailedTruncationDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 100}, 1)
		s.beginTruncate(2, 1<<62)(false)
		time.Sleep(2 * crowdTime)
		if size := s.lowest(2); size != 100 {
			t.Errorf("the kernel surely has %d bytes", size)
		}
	})
}

func TestTwoFilesShareAnEntry(t *testing.T) {
	s, other := new(sizes), rfs.InodeID(3)
	for s.entry(other) != s.entry(2) {
		other++
	}
	tell := func(ino rfs.InodeID, size int64) { s.tell(&attr.Attr{Inode: ino, Mode: unix.S_IFREG, Size: size}, 1) }
	tell(2, 200)
	tell(other, 100)
	var x handover.State
	s.export(&x)
	successor := new(sizes)
	successor.restore(&x)
	for _, s := range []*sizes{s, successor} {
		if a, b := s.lowest(2), s.lowest(other); a > 200 || b > 100 || !s.mayBeLonger(2, 150) || s.mayBeLonger(other, 150) {
			t.Errorf("the kernel is taken to have at least %d and %d bytes, not 200 and 100", a, b)
		}
	}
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
	s := &sizes{store: func(uint64, int64) {}}
	stores := func(size int64) bool { return s.storeLast(2, 99, func() int64 { return size }) }
	cut := s.beginTruncate(2, 99)
	if stores(100) {
		t.Error("a byte is stored during a truncation")
	}
	if cut(true); stores(99) || !stores(100) {
		t.Error("a byte is stored behind the end, or none before it")
	}
}

// Another node has cut the file after a local call has extended it, and the kernel gets the lower size.
func TestAKernelKeepsNoSizeThatAReplyHasLowered(t *testing.T) {
	long, short := &attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 3000}, &attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 100}
	for call, extend := range map[string]func(*sizes){
		"truncate": func(s *sizes) { s.noteAccess(long); s.beginTruncate(2, long.Size)(true) },
		"write":    func(s *sizes) { s.noteEnd(2, long.Size) },
		"stat":     func(s *sizes) { s.tell(long, 1) },
	} {
		for reply, lower := range map[string]func(*sizes){
			"stat":  func(s *sizes) { s.tell(short, 1) },
			"chmod": func(s *sizes) { s.noteAccess(short) },
			"link":  func(s *sizes) { s.noteLinked(short) },
		} {
			s := new(sizes)
			extend(s)
			before, _ := s.reached(2)
			lower(s)
			if after, _ := s.reached(2); before != long.Size || after != short.Size {
				t.Errorf("%s, then %s: the kernel has reached %d, then %d", call, reply, before, after)
			}
		}
	}
}

// A store would else wait for a size that the kernel never gets.
func TestALaterShrinkEndsTheWaitForALocalTruncation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		s.noteAccess(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 8000, Shrunk: 5})
		s.beginTruncate(2, 8000)(true)
		for shrunk, want := range []int64{8000, 0} { // a reply from before the truncation, and one from after another
			if s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 100, Shrunk: uint64(5 + shrunk)}, 1); s.lastCut(2) != want {
				t.Errorf("reply %d: a store waits for the size %d, not %d", shrunk, s.lastCut(2), want)
			}
		}
	})
}

// An open finds the new size at the client, while the kernel may still have the old one.
func TestAnOpenDoesNotLowerTheKernelsSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(sizes)
		want := func(when string, longer bool) {
			if s.mayBeLonger(2, 1000) != longer {
				t.Errorf("%s the kernel's size may be larger: %v", when, !longer)
			}
		}
		s.tell(&attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 2000}, 1)
		want("after another client's truncation", true)
		s.beginTruncate(2, 0)(true)
		want("after O_TRUNC", false)
		end := s.beginTruncate(2, 1000)
		want("during a truncation", true)
		end(true)
		want("right after it", true)
		time.Sleep(crowdTime)
		want("later", false)
	})
}

func TestAFileWithBufferedWritesGrowsOnlyByAStore(t *testing.T) {
	fs, a := newFileSystem(t.Context(), Config{}), attr.Attr{Inode: 2, Mode: unix.S_IFREG, Size: 10}
	fs.pages.buffered.on, fs.kept.files[2] = true, new(keptFile)
	fs.kept.files[2].buffering.Add(1)
	fs.sizes.tell(&a, 1)
	a.Size = 20
	if fs.sizes.noteWrite(2, 10, 20, false); fs.endangersWrite(&a) {
		t.Error("the size of the kernel's own write is new to it")
	}
	if a.Size = 30; !fs.endangersWrite(&a) {
		t.Error("another client's size may reach the kernel in a reply")
	}
	if a.UID++; !fs.endangersWrite(&a) || fs.catchUp(t.Context(), &a, nil) {
		t.Error("a kernel that the mount cannot reach does not get a new owner")
	}
}
