package mount

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
)

// closingFiles tracks open files that hold locks and have just had a descriptor closed. If it was the last descriptor,
// the locks must be gone when close(2) returns. But a FLUSH does not say whether it is the last, and close(2) does not
// wait for the RELEASE. So a lock request that meets a conflict waits up to 250 ms for these files, and then tries
// again.
type closingFiles struct {
	mu    sync.Mutex
	files map[rfs.InodeID][]*closingFile // guarded by mu
}

// A closingFile stands for one FLUSH.
type closingFile struct {
	f       *file
	expiry  *time.Timer   // stopped when the RELEASE arrives
	settled chan struct{} // closed when the locks are released, or the wait for the RELEASE times out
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

// awaitClosed waits until each file has lost its locks, or releaseTime has passed without its RELEASE. It reports
// whether files is not empty.
func awaitClosed(ctx context.Context, files []*closingFile) bool {
	for _, x := range files {
		_ = pause.Await(ctx, x.settled)
	}
	return len(files) > 0
}
