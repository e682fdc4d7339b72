package mount

import (
	"context"
	"math"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
)

// When a call extends a file over a gap, newer kernels clear the rest of the page in which they believe that the file
// has ended. That page may have bytes which another client has appended, and its write-back would replace them by
// zeros. So the mount drops it before it answers the call. The kernel reads no page beyond its size, so only the last
// page of a READ can be that one.

// lastPages are the pages of a file that may have bytes beyond the kernel's size. That size can still be too low when
// the other clients have left the file.
type lastPages struct {
	mu    sync.Mutex
	reads map[*givenPages]struct{} // the READs that end in one, until their pages are dropped; guarded by mu
	top   pageSpan                 // the highest of those that stay until a recall, or none; guarded by mu
}

// mayExceed reports whether end may lie beyond the kernel's size. It takes the result of sizes.lowest.
func mayExceed(end, lowest int64) bool { return end > lowest || lowest == math.MaxInt64 }

// pageStart returns the offset of the page that contains off.
func pageStart(off int64) int64 { return off &^ int64(unix.Getpagesize()-1) }

// restOfPage returns the number of bytes from off to the next page boundary, which is 0 at a boundary.
func restOfPage(off int64) int64 { return -off & int64(unix.Getpagesize()-1) }

func (s pageSpan) lastPage() pageSpan {
	return pageSpan{s.ino, pageStart(s.off + s.n - 1), int64(unix.Getpagesize())}
}

// keep notes a READ whose pages stay, in a file of the given size.
func (l *lastPages) keep(read pageSpan, size int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := read.lastPage(); s.off >= l.top.off || l.top.off >= size {
		l.top = s
	}
}

func (l *lastPages) add(g *givenPages) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reads == nil {
		l.reads = map[*givenPages]struct{}{}
	}
	l.reads[g] = struct{}{}
}

func (l *lastPages) remove(g *givenPages) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.reads, g)
}

func (l *lastPages) isEmpty() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.top.n == 0 && len(l.reads) == 0
}

// has reports whether the page at off is among them.
func (l *lastPages) has(off int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for g := range l.reads {
		if g.lastPage().off == off {
			return true
		}
	}
	return l.top.n > 0 && l.top.off == off
}

// take removes and returns the pages that begin before end.
func (l *lastPages) take(end int64) (pages []pageSpan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.top.n > 0 && l.top.off < end {
		pages, l.top = append(pages, l.top), pageSpan{}
	}
	for g := range l.reads {
		if s := g.lastPage(); s.off < end {
			pages = append(pages, s)
			delete(l.reads, g)
		}
	}
	return pages
}

// dropLastPages is called before the answer to a call that may leave a gap up to end. It waits for at most limit.
func (fs *fileSystem) dropLastPages(ctx context.Context, f *keptFile, end int64, limit time.Duration) {
	var until time.Time
	for _, s := range f.last.take(end) {
		if until.IsZero() {
			until = time.Now().Add(limit)
			fs.relieve()
		}
		pause.Until(ctx, time.Until(until), fs.pages.startDropOf(s))
	}
}
