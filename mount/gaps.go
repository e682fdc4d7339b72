package mount

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// While the kernel's size grows, another thread can read the last page again, store into it, and have the rest of it
// cleared (cleared.go, lastpages.go). The WRITE is cut at the new size, so it has zeros in the place of the file's bytes.
// The mount ignores zeros there from before the size grows until that page is gone. It must be gone before the call
// returns, since the program may then store zeros of its own:
//
//	a truncation, GETATTR, LINK, CREATE   the kernel drops all pages when it takes the size
//	fallocate, a write, a copy, chmod     the mount raises the size and drops the page before it answers
//	a GETATTR that may be ignored         likewise (repeat.go)
//	LOOKUP                                the mount makes the kernel ignore the size (hideTail)

// A gap is the rest of the last page while the kernel's size grows.
type gap struct {
	pageSpan
	kernel *kernelSize
}

// isOpen reports whether the kernel still has the old size.
func (g *gap) isOpen() bool {
	st, err := g.kernel.stat()
	return err == nil && int64(st.Size) == g.off
}

// findGap returns nil unless a mapping may change a page that has bytes beyond the kernel's size, which is below end.
func (fs *fileSystem) findGap(ctx context.Context, f *file, end int64, was growth) *gap {
	if !fs.mayHaveGap(f, was) {
		return nil
	}
	ino := f.Inode()
	k := fs.openKernelSize(ctx, f, ino, f.Size())
	if k == nil {
		return nil
	}
	st, err := k.stat()
	from := int64(st.Size)
	rest := restOfPage(from)
	if was.kernel = from; err != nil || rest == 0 || end <= from || !fs.mayHaveGap(f, was) {
		k.close()
		return nil
	}
	return &gap{pageSpan{ino, from, rest}, k}
}

// closeGap waits for the kernel's new size, with at most so many tries, and then drops the page. It closes the channel
// afterwards.
func (ps *pages) closeGap(f *keptFile, g *gap, tries int) <-chan struct{} {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		for try := 0; try < tries && f.cleared.gap.Load() == g && g.isOpen(); try++ {
			time.Sleep(lowerWait(try))
		}
		g.kernel.close()
		ps.noteDrop(g.ino)
		ps.dropAll(g.ino, g.off, g.n)
		ps.copies.await(g.pageSpan) // the copy of a cleared page may outlast the drop
		f.cleared.gap.CompareAndSwap(g, nil)
	}()
	return closed
}

// guardTruncation is called before a truncation, and its result before the answer.
func (fs *fileSystem) guardTruncation(ctx context.Context, f *keptFile, in *fuse.SetAttrIn) (finish func(truncated bool)) {
	h, isOpen := fs.files.get(in.Fh)
	if !isOpen || h.kept != f { // truncate(2) names no handle
		h = fs.mappableHandle(f)
	}
	was := fs.beforeGrowth(h)
	return func(truncated bool) {
		var g *gap
		if truncated {
			g = fs.findGap(ctx, h, int64(in.Size), was)
		}
		// The kernel has finished any earlier truncation, and sends no WRITE until the answer.
		f.cleared.gap.Store(g)
		fs.dropLastPages(ctx, f, int64(in.Size), lockedDrop) // a dirty page's drop keeps it locked until after the answer
		if g != nil {
			fs.skipGap(g, int64(in.Size))
			fs.pages.closeGap(f, g, lowerTries)
		}
	}
}

// skipGap raises the kernel's size past a gap, just before the answer to a truncation to size.
//
// If that answer extends the last page, newer kernels clear the gap, at any time until the call returns. They can hit a
// page that was read after the mount's drop, and its zeros look like the program's. The answer must still change the size,
// since a truncation holds up write-backs, and so only the kernel can drop the page in time. So if the file ends in
// the gap's page, the kernel gets one byte too many, which the answer takes back.
func (fs *fileSystem) skipGap(g *gap, size int64) {
	end := g.off + g.n
	if size <= end {
		end = size + 1
	}
	fs.relieve()
	go func() { // the page may stay locked until after the answer
		fs.sizes.store(uint64(g.ino), end-1)
		fs.finishStore(g.ino, end)
	}()
	g.kernel.awaitApplied(func(st *unix.Statx_t) bool { return int64(st.Size) >= end })

	// The answer would undo a larger size, so other stores stay suspended until the kernel has applied it.
	truncations := &fs.sizes.entry(g.ino).truncations
	truncations.Add(1)
	g.kernel.calls.Go(func() {
		defer truncations.Add(-1)
		g.kernel.awaitApplied(func(st *unix.Statx_t) bool { return int64(st.Size) != end })
	})
}

// guardChange is called before the answer to any other SETATTR, as from chmod(2). The kernel treats a larger size in it
// like that of a truncation.
func (fs *fileSystem) guardChange(ctx context.Context, a *attr.Attr) {
	f := fs.kept.find(a.Inode)
	if f == nil || f.mappable.Load() == 0 || !mayExceed(a.Size, fs.sizes.lowest(a.Inode)) {
		return
	}
	if h := fs.mappableHandle(f); h != nil {
		fs.guardExtension(ctx, h, a.Size, fs.beforeGrowth(h))
	}
	if !f.last.isEmpty() && fs.mayRaise(ctx, a) { // such a page may be the buffer of a direct read (pins.go)
		fs.dropLastPages(ctx, f, a.Size, lockedDrop)
	}
}

// mayRaise reports whether the size in a is above the kernel's, or the mount cannot tell.
func (fs *fileSystem) mayRaise(ctx context.Context, a *attr.Attr) bool {
	k := fs.openKernelSize(ctx, nil, a.Inode, a.Size)
	defer k.close()
	return k == nil || k.isAtMost(a.Size-1)
}

// guardExtension is called before the answer to a call that has made the file at least end bytes long.
func (fs *fileSystem) guardExtension(ctx context.Context, f *file, end int64, was growth) {
	if f.kept.mappable.Load() == 0 || f.Size() < end {
		return
	}
	g := fs.findGap(ctx, f, end, was)
	if g == nil {
		return
	}
	f.kept.cleared.gap.Store(g)
	fs.sizes.endCut(g.ino)
	g.kernel.raiseTo(ctx, end, crowdTries) // if that fails, the answer raises the size
	// A buffered write locks only pages that are not cached, and no mapping can reach those. The wait for a locked page
	// takes its whole time, so only a file that a mapping changes risks that, or one whose gap may have another client's
	// bytes. The WRITE of its first store may still be on its way, and so may that of a page which has just been dropped.
	switch {
	case g.off < was.locked:
		pause.Until(ctx, recallWait, fs.pages.closeGap(f.kept, g, lowerTries))
	case (writesCopies() || !f.kept.last.isEmpty()) && (f.kept.stored.Load() || f.Shared() || was.size > g.off):
		pause.Until(ctx, lockedDrop, fs.pages.closeGap(f.kept, g, lowerTries))
	default: // no other client's bytes are at risk, and a gap that outlasts the call would hide the program's zeros
		f.kept.cleared.gap.CompareAndSwap(g, nil)
		g.kernel.close()
	}
}

// guardWrite is guardExtension for the calls whose answer clears nothing.
func (fs *fileSystem) guardWrite(ctx context.Context, f *file, off int64, n int, was growth) {
	if n == 0 {
		return
	}
	end := off + int64(n)
	if fs.sizes.noteEnd(f.Inode(), end); f.kept.mayBeDirty() && (fs.mayGrowInWriteBack(f.Inode(), end) || was.mayHaveCleared(f.kept, off)) {
		fs.guardExtension(ctx, f, end, was)
	}
}

// mayGrowInWriteBack reports whether a size may be above the kernel's, beside write-backs that clear the last page.
func (fs *fileSystem) mayGrowInWriteBack(ino rfs.InodeID, size int64) bool {
	return !writesCopies() && mayExceed(size, fs.sizes.lowest(ino))
}

// mayMeetWriteBack returns a handle if the kernel must not take the size in a without guardAttr, and else nil.
func (fs *fileSystem) mayMeetWriteBack(a *attr.Attr) *file {
	if !a.IsRegular() || !fs.mayGrowInWriteBack(a.Inode, a.Size) {
		return nil
	}
	if f := fs.kept.find(a.Inode); f != nil && f.mayBeDirty() {
		if h := fs.mappableHandle(f); fs.mayHaveGap(h, fs.beforeGrowth(h)) {
			return h
		}
	}
	return nil
}

// guardAttr is called before the kernel gets the size in a, and its result before the answer.
func (fs *fileSystem) guardAttr(ctx context.Context, a *attr.Attr) (finish func()) {
	h := fs.mayMeetWriteBack(a)
	if h == nil {
		return func() {}
	}
	end := fs.guardGap(ctx, h, a.Size)
	return func() {
		end()
		fs.awaitGap(ctx, h.kept)
	}
}

// guardStore is guardGap for a store, which clears nothing, so that only a write-back can.
func (fs *fileSystem) guardStore(ctx context.Context, k *kernelSize, size int64) (end func()) {
	if writesCopies() || !k.isAtMost(size-1) {
		return func() {}
	}
	return fs.guardGap(ctx, fs.mappableHandle(k.f.kept), size)
}

// raiseGuarded is raiseTo for a request that has locked no page. It returns when the gap is gone.
func (fs *fileSystem) raiseGuarded(ctx context.Context, k *kernelSize, size int64) bool {
	defer fs.awaitGap(ctx, k.f.kept)
	defer fs.guardStore(ctx, k, size)()
	return k.raiseTo(ctx, size, crowdTries)
}

// guardGap is called before the kernel's size is raised, and its result afterwards. h may be nil.
func (fs *fileSystem) guardGap(ctx context.Context, h *file, size int64) (end func()) {
	switch g := fs.findGap(ctx, h, size, fs.beforeGrowth(h)); {
	case g == nil:
		return func() {}
	case h.kept.cleared.gap.CompareAndSwap(nil, g):
		return func() { fs.pages.closeGap(h.kept, g, crowdTries) }
	default: // another call guards it
		return g.kernel.close
	}
}

// awaitGap drops the page of any call's gap if the kernel has the larger size already, since the reply then drops no
// pages. The caller's request must not have locked a page.
func (fs *fileSystem) awaitGap(ctx context.Context, f *keptFile) {
	if g := f.cleared.gap.Load(); g != nil && !g.isOpen() {
		fs.sizes.noteDrop(g.ino)
		pause.Until(ctx, recallWait, fs.pages.startDropOf(g.pageSpan))
	}
}
