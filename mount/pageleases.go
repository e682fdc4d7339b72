package mount

import (
	"context"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
)

// With a lease (client.File.LeasePages), the pages of a shared file stay until another client changes their bytes.
// They go earlier in these cases:
//
//	after leaseTime               the mount cannot see whether programs still read them, and other clients can cache
//	                              the whole file only when this one has no lease
//	the file ends in the page     a larger size would turn its padding into data (tails.go)
//	a lock, or a new size         dropGuarded drops all pages, and so does a kernel that applies a new size
//	a limit is reached            maxLeases or maxSaved
//	handles come or go            one with O_RDWR, which decides whether the pages can take stores, or the last one
//
// The kernel does not report a store into a mapping. So the mount has it write the dirty pages of such a file at
// intervals. A file that has taken a store gets no more leases, since its pages are likely to change again.

const (
	leaseTime = 10 * time.Second
	maxLeases = 8192      // READs of the whole mount, of up to 128 KiB each
	maxSaved  = 256 << 20 // bytes of their saved contents
	// storeCheck is that interval. It leaves the kernel time to write the pages within maxStoreTime.
	storeCheck = 100 * time.Millisecond
)

// A leaseEnd ends the page leases that a file has got so far.
type leaseEnd struct {
	mu    sync.Mutex
	ended chan struct{} // nil if nobody waits; guarded by mu
}

// next returns a channel that the next call of end closes.
func (e *leaseEnd) next() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ended == nil {
		e.ended = make(chan struct{})
	}
	return e.ended
}

func (e *leaseEnd) end() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ended != nil {
		close(e.ended)
		e.ended = nil
	}
}

func (fs *fileSystem) hasPageLeases() bool {
	return fs.opts.Cache == CacheAuto && fs.c.Map().Has(withPageLeases)
}

// mayLease decides whether a READ asks for a lease if it finds the file shared. If so, it returns the channel of the
// file's leaseEnd.
func (fs *fileSystem) mayLease(ctx context.Context, f *file) <-chan struct{} {
	if !fs.hasPageLeases() {
		return nil
	}
	ended := f.kept.leases.next()
	if f.kept.mappable.Load() > 0 && (!f.Shared() || f.kept.stored.Load() || !fs.checksStores(ctx, f)) {
		return nil
	}
	return ended
}

// checksStores has the kernel write the file's dirty pages at intervals while f is open. It returns false if the mount
// cannot open the file for that.
func (fs *fileSystem) checksStores(ctx context.Context, f *file) bool {
	o := fs.pins.own
	if f.access != unix.O_RDWR || o.dev.caps&fuse.CAP_HANDLE_KILLPRIV_V2 == 0 { // as in openKernelSize
		return false
	}
	fs.relieve()
	own := o.openFor(ctx, f, recallWait/2)
	if !pause.IsOver(own.opened) || own.err != nil {
		return false
	}
	own.checking.Do(func() { go fs.checkStores(own) })
	return true
}

// checkStores runs until own is closed.
func (fs *fileSystem) checkStores(own *ownFile) {
	write := func(fd int) error {
		if fs.pages.hasReads(own.ino) {
			_ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE) // programs get the errors of these WRITEs
		}
		return nil
	}
	for pause.For(fs.base, storeCheck) && own.control(write) == nil {
	}
}

// leasedPages are the READs whose pages stay under a lease.
type leasedPages struct {
	reads map[pageSpan]*givenPages
	saved int64 // bytes of those with saves
}

// add reports whether the pages of a READ may stay. The kernel also drops pages by itself, so the READ may repeat an
// earlier one, which it then replaces.
func (l *leasedPages) add(g *givenPages) bool {
	if earlier := l.reads[g.pageSpan]; earlier != nil && g.given.Recalled() != nil {
		l.remove(earlier)
		close(earlier.replaced)
	}
	g.saves = g.f.kept.mappable.Load() > 0
	if g.given.Recalled() == nil || g.whole == 0 || len(l.reads) == maxLeases || g.saves && l.saved+g.n > maxSaved {
		return false
	}
	if l.reads == nil {
		l.reads = map[pageSpan]*givenPages{}
	}
	if l.reads[g.pageSpan], g.replaced = g, make(chan struct{}); g.saves {
		l.saved += g.n
	}
	return true
}

func (l *leasedPages) remove(g *givenPages) {
	if l.reads[g.pageSpan] != g {
		return
	}
	if delete(l.reads, g.pageSpan); g.saves {
		l.saved -= g.n
	}
}

// keepLeased returns when the pages of a READ have to go, or are gone. It drops those at the file's end itself.
func (ps *pages) keepLeased(g *givenPages) (gone bool) {
	if g.replaced == nil {
		return false
	}
	defer func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		ps.leased.remove(g)
	}()
	if g.whole < g.n && ps.dropGiven(g.f, pageSpan{g.ino, g.off + g.whole, g.n - g.whole}) {
		return false
	}
	ps.tails.end(g.last)
	if g.last = (tail{}); !g.saves && !pause.IsOver(g.ended) {
		ps.forget(g.ino, g.off, g.was)
		g.was = nil
	}
	select {
	case <-g.replaced:
		return true
	case <-g.given.Recalled():
	case <-g.ended:
	case <-time.After(leaseTime):
	}
	return false
}
