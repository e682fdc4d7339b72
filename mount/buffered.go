package mount

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
)

// buffered keeps the page cache coherent beside a write(2) through a handle that is not direct. The kernel copies the
// bytes into its pages first, and then sends the WRITE:
//
//	a page that the write covers   is valid from now on, although no READ has told the targets of it. So it is dropped
//	                               before the write returns, if other clients may write the file
//	a part of a cached page        changes that page, which keeps its lifetime (pages.go)
//	a part of any other page       ends the request. That page stays empty, and is locked until the reply
//
// The WRITE does not say which of the last two holds for its last page, and a drop of a locked page waits for the
// reply. So a WRITE waits for that drop only with proof that the page is not locked. And the drops that other clients
// wait for go around a locked page, because the WRITE may be waiting for these clients.
type buffered struct {
	on bool // the mount has such handles
	// compare reports how many of the bytes at off the page cache has, and whether these differ from data.
	compare func(ino rfs.InodeID, off int64, data []byte) (n int, differs bool)

	mu     sync.Mutex
	moving []pageSpan       // READs of pages, and WRITEs from mappings, that are under way; guarded by mu
	writes []*bufferedWrite // guarded by mu
}

// A bufferedWrite costs a few allocations, which are small beside the kernel's second copy.
type bufferedWrite struct {
	body, last pageSpan // whole pages; last may be locked. Unlike elsewhere, n == 0 means none

	// These say that pages have moved during the write, so the kernel may have read their old bytes again. They are
	// guarded by buffered.mu.
	bodyMoved, lastMoved bool
}

// A WRITE that has taken slowWrite tries to drop its last page. The page counts as locked if that drop takes lockedDrop
// without a request.
const slowWrite, lockedDrop = 10 * time.Millisecond, 50 * time.Millisecond

func newBufferedWrite(ino rfs.InodeID, off int64, n int) *bufferedWrite {
	size := int64(unix.Getpagesize())
	first, end := off&^(size-1), off+int64(n)
	last := pageSpan{ino, off, int64(n)}.lastPage()
	if off <= last.off && end%size == 0 {
		last = pageSpan{ino, end, 0}
	}
	return &bufferedWrite{body: pageSpan{ino, first, last.off - first}, last: last}
}

func (s pageSpan) meets(o pageSpan) bool {
	return s.ino == o.ino && max(s.off, o.off) < min(s.off+s.n, o.off+o.n)
}

func (w *bufferedWrite) noteMove(s pageSpan) {
	w.bodyMoved, w.lastMoved = w.bodyMoved || w.body.meets(s), w.lastMoved || w.last.meets(s)
}

// beginMove notes a READ of pages or a WRITE from a mapping. The caller passes the result to endMove.
func (b *buffered) beginMove(s pageSpan) pageSpan {
	if b.on {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.moving = append(b.moving, s)
		for _, w := range b.writes {
			w.noteMove(s)
		}
	}
	return s
}

func (b *buffered) endMove(s pageSpan) {
	if b.on {
		b.mu.Lock()
		defer b.mu.Unlock()
		i := slices.Index(b.moving, s)
		b.moving = slices.Delete(b.moving, i, i+1)
	}
}

func (b *buffered) begin(w *bufferedWrite) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.writes = append(b.writes, w)
	for _, s := range b.moving {
		w.noteMove(s)
	}
}

func (b *buffered) end(w *bufferedWrite) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.writes = slices.DeleteFunc(b.writes, func(x *bufferedWrite) bool { return x == w })
}

func (b *buffered) moved(w *bufferedWrite) (body, last bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return w.bodyMoved, w.lastMoved
}

// isBusy reports whether a file has a buffered WRITE under way, or pages that one may be waiting for.
func (b *buffered) isBusy(ino rfs.InodeID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.writes, func(w *bufferedWrite) bool { return w.body.ino == ino }) ||
		slices.ContainsFunc(b.moving, func(s pageSpan) bool { return s.ino == ino })
}

func (b *buffered) has(ino rfs.InodeID, off int64, data []byte) bool {
	n, differs := b.compare(ino, off, data)
	return n == len(data) && !differs
}

func (f *file) buffers() bool { return !f.direct && f.access != unix.O_RDONLY }

// isBuffered reports whether a WRITE comes neither from a mapping nor straight from a program's memory.
func (f *file) isBuffered(in *fuse.WriteIn) bool {
	return !f.direct && in.WriteFlags&(fuse.WRITE_CACHE|fuse.WRITE_LOCKOWNER) == 0
}

// buffering returns a file if it has a handle for buffered writes, and else nil.
func (fs *fileSystem) buffering(ino rfs.InodeID) *keptFile {
	if fs.pages.buffered.on {
		if f := fs.kept.find(ino); f != nil && f.buffering.Load() > 0 {
			return f
		}
	}
	return nil
}

// beforeDirectRead has the kernel write the stores that a read of a direct handle would miss. It does that by itself
// only if it can map such handles.
func (fs *fileSystem) beforeDirectRead(f *file, off int64, n int) {
	if fs.pages.buffered.on && f.direct {
		fs.writeStores(f, off, int64(n))
	}
}

// writeBuffered is write for bytes that the kernel has also put into its page cache.
func writeBuffered(c *call, f *file, in *fuse.WriteIn, data []byte) (int, error) {
	fs, off := c.fs, int64(in.Offset)
	f.kept.notePages()
	fs.pins.Buffered(f.Inode(), off, len(data))
	x := bufferedFile{f.Inode(), in.Flags&unix.O_APPEND != 0, &f.kept.read, func() bool { return f.Shared() || fs.pages.hasReads(f.Inode()) }}
	n, err := fs.pages.writeBuffered(c, off, data, x, func() (int, error) { return write(c, f, in, data) })
	if n == len(data) {
		fs.sizes.noteWrite(f.Inode(), off, off+int64(n), f.Shared())
	} else if !fs.pins.dev.retriever.fits { // the kernel marks the pages as not up to date
		fs.pins.Forget(f.Inode(), off, off+int64(len(data)))
	}
	return n, err
}

// writeBuffered calls write, and then drops the pages of data at off that are not to stay.
func (ps *pages) writeBuffered(ctx context.Context, off int64, data []byte, f bufferedFile, write func() (int, error)) (int, error) {
	w := newBufferedWrite(f.ino, off, len(data))
	ps.buffered.begin(w)
	defer ps.buffered.end(w)
	if w.last.n > 0 {
		answered := make(chan struct{})
		defer close(answered)
		defer time.AfterFunc(slowWrite, func() { ps.avoidLocked(w, answered) }).Stop()
	}
	// The kernel may have dropped and read a page between its copy and this WRITE.
	wasRead := f.read.Swap(false)
	n, err := write()
	bodyMoved, lastMoved := ps.buffered.moved(w)
	stale, from := w.body, max(w.last.off, off)
	switch {
	case lastMoved || w.last.n > 0 && (wasRead || ps.hasSaved(w.last)) && ps.checkLast(w.last, from, data[from-off:]):
		stale.n += w.last.n
	case w.last.n > 0 && n < len(data):
		pause.Until(context.Background(), lockedDrop, ps.startDropOf(w.last))
	case w.last.n > 0 && f.appends:
		ps.startDropOf(w.last)
	case n == len(data) && !f.appends && !bodyMoved && !f.isShared():
		if !wasRead || w.body.n == 0 || ps.buffered.has(f.ino, off, data[:from-off]) {
			return n, err
		}
	}
	if stale.n > 0 { // kernels without the fix "fuse: fix write deadlock" of 2021 keep all pages locked
		pause.Until(ctx, recallWait, ps.startDropOf(stale))
	}
	return n, err
}

// A bufferedFile is what writeBuffered needs to know of its file.
type bufferedFile struct {
	ino      rfs.InodeID
	appends  bool         // fcntl(2) has set O_APPEND, so the bytes may land elsewhere than in the pages
	read     *atomic.Bool // keptFile.read
	isShared func() bool  // pages must not stay without a READ
}

// checkLast reports whether the kernel has read the last page of a write again before the WRITE came, which proves that
// it is not locked. Otherwise it updates the page's saved contents, or has the page dropped after the reply.
func (ps *pages) checkLast(last pageSpan, off int64, data []byte) (isOld bool) {
	n, differs := ps.buffered.compare(last.ino, off, data)
	if differs {
		return true
	}
	if ps.wrote(last.ino, off, data[:n]); n < len(data) { // the kernel shows nothing beyond its size
		if dropped := ps.startDropOf(last); ps.tails.endsIn(last) {
			pause.Until(context.Background(), lockedDrop, dropped)
		}
	}
	return false
}

// avoidLocked makes drops go around the last page of a slow WRITE, if that has it locked.
func (ps *pages) avoidLocked(w *bufferedWrite, answered <-chan struct{}) {
	dropped := ps.startDropOf(w.last)
	pause.Until(context.Background(), lockedDrop, dropped)
	if _, moved := ps.buffered.moved(w); !moved && !pause.IsOver(dropped) && !pause.IsOver(answered) {
		defer ps.upgrades.enter(&w.last)()
		<-answered
	}
}

func (ps *pages) startDropOf(s pageSpan) <-chan struct{} {
	dropped := make(chan struct{})
	go func() {
		defer close(dropped)
		ps.dropAll(s.ino, s.off, s.n)
	}()
	return dropped
}
