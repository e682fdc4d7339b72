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

// lastPages are the READs of a shared file whose last page may reach beyond the kernel's size.
type lastPages struct {
	mu    sync.Mutex
	reads map[*givenPages]struct{} // guarded by mu
}

// add takes the result of sizes.lowest.
func (l *lastPages) add(g *givenPages, lowest int64) {
	if lowest >= g.off+g.n && lowest != math.MaxInt64 {
		return
	}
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

// take removes and returns the pages that begin before end.
func (l *lastPages) take(end int64) (pages []pageSpan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	size := int64(unix.Getpagesize())
	for g := range l.reads {
		if off := (g.off + g.n - 1) &^ (size - 1); off < end {
			pages = append(pages, pageSpan{g.ino, off, size})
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
