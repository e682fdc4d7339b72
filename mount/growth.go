package mount

import (
	"math"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A growth is the state of a file before a call that may make it longer. The mount needs it to see whether a gap
// (gaps.go) can have bytes that the call has not written. The cached pages do not show that: another thread can read the
// last one again at any time, also when the other clients have left the file.
type growth struct {
	size    int64     // of the file; math.MaxInt64 if it is not known, as while other clients may write
	kernel  int64     // the kernel's size is at least this
	dropped time.Time // toldFile.dropped, which a recall changes
	locked  int64     // the kernel may have the pages from here on locked until the answer
}

var unknownGrowth = growth{size: math.MaxInt64, locked: math.MaxInt64}

// beforeGrowth is called before such a call is carried out. f may be nil.
func (fs *fileSystem) beforeGrowth(f *file) growth {
	was := unknownGrowth
	if f == nil || f.kept.mappable.Load() == 0 {
		return was
	}
	if was.kernel, was.dropped = fs.sizes.reached(f.Inode()); !f.Shared() {
		was.size = f.Size()
	}
	return was
}

// beforeWriteGrowth is beforeGrowth for a WRITE. It takes no lock for a file without pages.
func (fs *fileSystem) beforeWriteGrowth(f *file, in *fuse.WriteIn) growth {
	was := unknownGrowth
	if f.kept.mayBeDirty() {
		was = fs.beforeGrowth(f)
	}
	if f.isBuffered(in) {
		was.locked = pageStart(int64(in.Offset))
	}
	return was
}

// mayHaveGap reports whether a mapping may get a page with bytes beyond the kernel's size. f may be nil.
func (fs *fileSystem) mayHaveGap(f *file, was growth) bool {
	switch {
	case f == nil || f.kept.mappable.Load() == 0:
		return false
	case was.size > was.kernel || f.Shared():
		return true
	case !f.kept.mayBeDirty():
		return false
	}
	_, dropped := fs.sizes.reached(f.Inode()) // another client may have come and gone during the call
	return !dropped.Equal(was.dropped) || !f.kept.last.isEmpty() && mayExceed(f.Size(), fs.sizes.lowest(f.Inode()))
}

// mayHaveCleared reports whether a WRITE at off may have cost a cached page some of the file's bytes. Before newer kernels
// send a buffered write that begins beyond their size, they clear the bytes in between.
func (was growth) mayHaveCleared(f *keptFile, off int64) bool {
	return was.locked < off && was.kernel < min(off, was.size) && f.last.has(was.locked)
}
