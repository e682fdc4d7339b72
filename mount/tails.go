package mount

import (
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/attr"
)

// tails keeps spurious zeros out of reads of a growing file. The kernel pads a file's last page with zeros. If it
// learns of a larger size while that page is cached, reads return the padding as data. A writer drops the page before
// its call returns, but another thread can learn the size sooner. So the mount tracks each last page that may be
// stale:
//
//	a READ of pages reaches the file's end    until it is answered or, if others write the file, its pages are dropped
//	a write on this node makes it longer      until its pages are dropped
//
// A GETATTR with a larger size drops such a page first. The kernel is made to ignore the size in any other answer,
// or gets its own size back (heldsize.go).
type tails struct {
	count atomic.Int32 // total number of offsets in ends
	mu    sync.Mutex
	ends  map[rfs.InodeID][]int64 // guarded by mu
}

// A tail is the offset at which the zero padding of a cached page may begin. The zero value means no tail.
type tail struct {
	ino rfs.InodeID
	end int64
}

// begin records the file's current size as a tail, for a read or write that reaches the offset end. It does so only if
// end is beyond the size, and some handle uses the page cache.
func (t *tails) begin(f *file, end int64) tail {
	if f.kept.cached.Load() == 0 {
		return tail{}
	}
	x := tail{f.Inode(), f.Size()}
	if end <= x.end {
		return tail{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ends == nil {
		t.ends = map[rfs.InodeID][]int64{}
	}
	t.ends[x.ino] = append(t.ends[x.ino], x.end)
	t.count.Add(1)
	return x
}

func (t *tails) end(x tail) {
	if x.ino == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.ends[x.ino], x.end)
	if t.ends[x.ino] = slices.Delete(t.ends[x.ino], i, i+1); len(t.ends[x.ino]) == 0 {
		delete(t.ends, x.ino)
	}
	t.count.Add(-1)
}

// endsIn reports whether a page of s is cached with padding, unless the kernel has dropped it by itself.
func (t *tails) endsIn(s pageSpan) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.ends[s.ino], func(end int64) bool { return s.off < end && end < s.off+s.n })
}

// uncovers returns the lowest tail, and whether the size in a lies beyond it.
func (fs *fileSystem) uncovers(a *attr.Attr) (from int64, ok bool) {
	t := &fs.pages.tails
	if t.count.Load() == 0 {
		return 0, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	from = a.Size
	for _, end := range t.ends[a.Inode] {
		from = min(from, end)
	}
	return from, from < a.Size
}

// dropTail drops the pages whose padding the size in a would expose, and reports whether there were any. If so, the
// drop also makes the kernel ignore the pending reply.
func (fs *fileSystem) dropTail(a *attr.Attr) bool {
	from, ok := fs.uncovers(a)
	if ok {
		fs.relieve() // the kernel may wait for a READ of these pages
		fs.pages.dropAll(a.Inode, from, a.Size-from)
	}
	return ok
}

// hideTail makes the kernel ignore the size in a pending reply if it would expose padding, endanger a write, meet a
// write-back (gaps.go), or be undone (heldsize.go). It reports whether it did. Unlike dropTail it does not wait, so it is
// safe while the kernel holds locks.
func (fs *fileSystem) hideTail(a *attr.Attr) (ignored bool) {
	if _, ok := fs.uncovers(a); fs.endangersWrite(a) || ok || fs.mayMeetWriteBack(a) != nil || fs.sizes.isHeld(a) {
		fs.voidReplies(a.Inode)
		return true
	}
	return false
}

// voidReplies makes the kernel ignore the attributes in the pending replies about a file.
func (fs *fileSystem) voidReplies(ino rfs.InodeID) {
	fs.pages.drop(uint64(ino), -1, 0) // no pages
	fs.sizes.noteDrop(ino)
}
