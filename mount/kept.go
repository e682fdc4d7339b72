package mount

import (
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs"
)

// keptPages tracks the files whose cached pages are still valid when a program opens them again: mapped programs and libraries,
// and with cache=page all that was read. Unless the answer to an OPEN says so, the kernel drops them.
//
//	the file is open here     pages that others may change are dropped in time, or by a recall
//	it was closed meanwhile   the pages are good if the file has the version that it had then
type keptPages struct {
	mu    sync.Mutex
	files map[rfs.InodeID]*keptFile // guarded by mu
}

type keptFile struct {
	opens     int
	version   uint64 // when the file was closed; 0: not known
	forgotten bool   // the kernel has dropped the inode, with its pages

	paged    atomic.Bool  // the kernel may have pages that a mapping can reach
	mappable atomic.Int32 // handles through which a mapping can store into them
	share    atomic.Int32 // for pinned.Watch.Write
	mapped   atomic.Bool  // pages were read through a handle for direct I/O, as only mappings and sendfile(2) do

	// opened counts the opens with O_RDWR, and upgraded those that are surely writers (upgrades.go).
	opened, upgraded atomic.Uint64
}

func (f *keptFile) mayBeDirty() bool { return f.paged.Load() && f.mappable.Load() > 0 }

// open notes that a file is open once more, and reports whether the kernel may keep its pages.
func (k *keptPages) open(h *file, version uint64) bool {
	ino := h.Inode()
	k.mu.Lock()
	defer k.mu.Unlock()
	f := k.files[ino]
	if f == nil {
		f = &keptFile{}
		k.files[ino] = f
	}
	good := f.opens > 0 || version != 0 && f.version == version
	if h.kept = f; h.access == unix.O_RDWR && f.mappable.Add(1) == 1 {
		f.paged.Store(false) // the kernel drops all pages when it maps a handle for direct I/O
	}
	if h.access == unix.O_RDWR {
		f.opened.Add(1)
	}
	f.opens++
	f.version, f.forgotten = 0, false
	return good
}

// close notes that a handle was closed, and which version of the file it left.
func (k *keptPages) close(h *file, version uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	ino, f := h.Inode(), h.kept
	if h.access == unix.O_RDWR {
		f.mappable.Add(-1)
	}
	f.version = max(f.version, version)
	if f.opens--; f.opens == 0 && (f.version == 0 || f.forgotten) {
		delete(k.files, ino)
	}
}

func (k *keptPages) forget(ino rfs.InodeID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.files[ino]; f != nil {
		if f.forgotten = true; f.opens == 0 {
			delete(k.files, ino)
		}
	}
}
