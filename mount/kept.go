package mount

import (
	"sync"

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
}

// open notes that a file is open once more, and reports whether the kernel may keep its pages.
func (k *keptPages) open(ino rfs.InodeID, version uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	f := k.files[ino]
	if f == nil {
		f = &keptFile{}
		k.files[ino] = f
	}
	good := f.opens > 0 || version != 0 && f.version == version
	f.opens++
	f.version, f.forgotten = 0, false
	return good
}

// close notes that a handle was closed, and which version of the file it left.
func (k *keptPages) close(ino rfs.InodeID, version uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f := k.files[ino]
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
