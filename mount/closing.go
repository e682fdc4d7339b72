package mount

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
)

// closingFiles are the open files with locks of which a descriptor was just closed. If it was the last one, their locks have to be gone when
// close(2) returns. But the FLUSH does not say so, and the kernel does not wait for the RELEASE. So a request that meets a
// lock waits up to 250 ms for these files, and then asks again.
type closingFiles struct {
	mu    sync.Mutex
	files map[rfs.InodeID][]*closingFile // guarded by mu
}

// A closingFile stands for one FLUSH.
type closingFile struct {
	f       *file
	expiry  *time.Timer   // stopped when the RELEASE has come
	settled chan struct{} // closed when the locks are gone, or no RELEASE has come
}

// releaseTime is how long the RELEASE of a file may take to arrive on a busy machine.
const releaseTime = 250 * time.Millisecond

// add notes the end of a FLUSH.
func (cs *closingFiles) add(f *file) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	x := &closingFile{f: f, settled: make(chan struct{})}
	x.expiry = time.AfterFunc(releaseTime, func() { cs.settle(x) })
	cs.files[f.Inode()] = append(cs.files[f.Inode()], x)
}

// release notes the RELEASE of f. The caller calls unlocked when the file's locks are gone.
func (cs *closingFiles) release(f *file) (unlocked func()) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	var ending []*closingFile
	for _, x := range cs.files[f.Inode()] {
		if x.f == f && x.expiry.Stop() {
			ending = append(ending, x)
		}
	}
	return func() {
		for _, x := range ending {
			cs.settle(x)
		}
	}
}

func (cs *closingFiles) settle(x *closingFile) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	ino := x.f.Inode()
	if cs.files[ino] = slices.DeleteFunc(cs.files[ino], func(y *closingFile) bool { return y == x }); len(cs.files[ino]) == 0 {
		delete(cs.files, ino)
	}
	close(x.settled)
}

// beside returns the other closing files of f's inode.
func (cs *closingFiles) beside(f *file) []*closingFile {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(cs.files[f.Inode()]), func(x *closingFile) bool { return x.f == f })
}

// awaitClosed waits until the files are settled, for releaseTime at most unless their locks are being released. It reports whether there were any.
func awaitClosed(ctx context.Context, files []*closingFile) bool {
	for _, x := range files {
		_ = pause.Await(ctx, x.settled)
	}
	return len(files) > 0
}
