package mount

import (
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
)

// pages keeps the kernel's page cache coherent for files that other clients may change. Even with direct I/O the
// kernel caches pages for mappings, sendfile(2) and splice(2), and never revalidates them. So the mount drops them,
// and another client's write waits until the pages that it made stale are gone (see client.Pages).
//
//	READ of a page      the mount remembers the bytes. It makes the kernel drop the page when its lease ends
//	                    (pageleases.go), or without a lease after 0.2 ms
//	the page is dirty   the kernel writes it, whole, before it drops it. The mount writes only the bytes that differ
//	                    from the remembered ones, so that bytes stay that others wrote beside them
//
// If no other client writes the file, its pages stay until a recall. Otherwise a lock or an unlock drops them at once
// (fileSystem.dropGuarded).
type pages struct {
	drop     func(ino uint64, off, n int64) // returns when the kernel has written back and dropped the pages
	noteDrop func(rfs.InodeID)              // sizes.noteDrop
	failed   atomic.Uint64                  // number of failed page writes
	shrinks  shrinks
	tails    tails
	upgrades upgrades
	buffered buffered

	// These two are nil from Linux 6.16 on.
	copies     *copies
	keepSpares func(f *file, off int64, n int) bool

	mu     sync.Mutex
	leased leasedPages               // guarded by mu
	was    map[page][]byte           // contents of each page as last read or written; guarded by mu
	reads  map[rfs.InodeID]int       // READs in flight, or with pages yet to be dropped; guarded by mu
	whole  map[rfs.InodeID]int       // drops of all pages that are under way; guarded by mu
	moved  map[rfs.InodeID]time.Time // when such a drop last made progress; guarded by mu
}

type page struct {
	ino rfs.InodeID
	off int64
}

// pageTime is how long the kernel may keep a page of a shared file without a lease. It is long enough for a program to
// get its bytes, and bounds how long the page delays a writer on another client.
const pageTime = 200 * time.Microsecond

// maxStoreTime caps the lifetime of pages in a writable mapping. Such pages are written, dropped and read over and
// over. So each READ extends the lifetime by a millisecond, which lets the program work rather than wait. The lifetime
// is halved once a second, and is reset when a page has delayed another client's write.
const maxStoreTime = 250 * time.Millisecond

// maxReadTime is the cap until the first store, for a handle whose READs may also come from read(2). It also
// bounds how long leased pages ignore a recall.
const maxReadTime = 10 * time.Millisecond

// pageLife is the current lifetime of the pages read through a writable handle. It is guarded by pages.mu.
type pageLife struct {
	since time.Time
	last  time.Duration
}

// next returns the lifetime for the next pages. awaited says that another client had to wait for earlier ones, and
// resets it.
func (l *pageLife) next(awaited bool) time.Duration {
	if awaited {
		l.last = 0
	}
	if now := time.Now(); now.Sub(l.since) > time.Second {
		l.since, l.last = now, l.last/2
	}
	l.last = min(l.last+time.Millisecond, maxStoreTime)
	return l.last
}

// fillPages reads buf for the page cache, and schedules the drop of these pages if other clients or a bypass may
// change them. For the result longer, see fetchPages.
func (fs *fileSystem) fillPages(c *call, f *file, writable bool, buf []byte, off int64) (n int, longer bool, err error) {
	ps := &fs.pages
	ps.add(ps.reads, f.Inode(), 1)
	size, ended := f.Size(), fs.mayLease(c, f)
	last := ps.tails.begin(f, off+int64(len(buf)))
	fs.raiseBeforePages(c, f)
	span := pageSpan{f.Inode(), off, int64(len(buf))}
	f.kept.cleared.noteRead(span)
	bypassed := f.kept.mappable.Load() > 0 && f.kept.bypasses.meet(span)
	n, shared, longer, err := fs.fetchPages(c, f, buf, off, ended != nil)
	lowest := fs.sizes.lowest(span.ino)
	exceeds := n > 0 && mayExceed(off+int64(n), lowest)
	var given promise = unwatched{}
	if shared != nil {
		given = shared
	} else if !bypassed || err != nil && !errors.Is(err, io.EOF) {
		if exceeds {
			f.kept.last.keep(span, f.Size())
		}
		ps.tails.end(last)
		ps.keep(f.Inode(), off, len(buf))
		return n, longer, err
	}
	fs.sizes.noteDrop(f.Inode())
	g := &givenPages{pageSpan: span, f: f, given: given, last: last, ended: ended}
	if exceeds {
		f.kept.last.add(g)
	}
	if !longer {
		g.whole = pageStart(min(int64(n), max(min(size, f.Size(), lowest)-off, 0)))
	}
	ps.give(g, writable, buf[:n])
	return n, longer, err
}

// add adds n to a file's entry in counts, and reports whether the result is above 0.
func (ps *pages) add(counts map[rfs.InodeID]int, ino rfs.InodeID, n int) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if n += counts[ino]; n == 0 {
		delete(counts, ino)
		return false
	}
	counts[ino] = n
	return true
}

// keep ends a READ whose pages may stay cached until a recall. It discards the contents that earlier READs saved for
// them.
func (ps *pages) keep(ino rfs.InodeID, off int64, n int) {
	if !ps.add(ps.reads, ino, -1) {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for at := 0; at < n; at += pageSize {
		delete(ps.was, page{ino, off + int64(at)})
	}
}

// A promise is what other clients know of pages in this kernel, as in client.Pages.
type promise interface {
	Recalled() <-chan struct{}
	Dropped()
}

// givenPages are the pages that the kernel gets by one READ of a shared file, or beside a bypass.
type givenPages struct {
	pageSpan
	f     *file
	given promise
	was   []byte // their contents, which pages.was refers to
	last  tail
	whole int64           // bytes in the pages that lie entirely within the file
	ended <-chan struct{} // from mayLease

	replaced chan struct{} // set by leasedPages.add; closed when another READ has taken the pages over
	saves    bool          // the pages can take stores, so was stays as long as they do
}

// give saves the contents of the pages that the kernel is about to get, which are data padded with zeros, and
// schedules their drop.
func (ps *pages) give(g *givenPages, writable bool, data []byte) {
	g.was = make([]byte, g.n)
	copy(g.was, data)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	f, life := g.f, pageTime
	if writable {
		life = f.pageLife.next(f.Awaited())
	}
	if ps.leased.add(g) || !f.direct && !f.kept.stored.Load() {
		life = min(life, maxReadTime)
	}
	for at := 0; at+pageSize <= len(g.was); at += pageSize {
		ps.was[page{g.ino, g.off + int64(at)}] = g.was[at : at+pageSize]
	}
	time.AfterFunc(life, func() { ps.takeBack(g) })
}

// takeBack undoes give.
func (ps *pages) takeBack(g *givenPages) {
	skipped := !ps.keepLeased(g) && ps.dropGiven(g.f, g.pageSpan)
	ps.tails.end(g.last)
	if g.given.Dropped(); skipped { // if a page only seemed to be locked, its WRITE needs the saved contents
		ps.dropAll(g.ino, g.off, g.n)
	}
	g.f.kept.last.remove(g)
	if ps.copies != nil && g.f.kept.mayBeDirty() {
		time.Sleep(forgetLull)
		ps.copies.settle(g.ino, forgetLull)
	}
	ps.forget(g.ino, g.off, g.was)
	ps.add(ps.reads, g.ino, -1)
}

// dropGiven drops pages that f has read. It reports whether it had to leave out some that a request has locked.
func (ps *pages) dropGiven(f *file, s pageSpan) (skipped bool) {
	ps.shrinks.await(s.ino)
	if ps.copies != nil && f.kept.mayBeDirty() {
		ps.keepSpares(f, s.off, int(s.n))
	}
	ps.noteDrop(s.ino)
	if ps.buffered.on {
		return ps.upgrades.dropAround(s, ps.dropAll)
	}
	ps.dropAll(s.ino, s.off, s.n)
	return false
}

// wroteAround drops the cached pages that a direct write of n bytes at off has made stale. The kernel does not do that
// reliably: before Linux 6.6 it keeps them all, and most later versions keep those that were read during the write.
func (ps *pages) wroteAround(ino rfs.InodeID, f *file, in *fuse.WriteIn, off int64, n int) {
	if !f.isBuffered(in) && f.kept.filled.Load() && n > 0 { // the kernel itself updates the pages of a buffered write
		ps.dropAll(ino, off, int64(n))
	}
}

// dropSaved drops the pages of a new hole if their contents may be saved. The kernel would clear a part of a page in
// place, and a store of the old bytes would then look like no change.
func (fs *fileSystem) dropSaved(ino rfs.InodeID, off, n int64) {
	if fs.pages.hasReads(ino) {
		fs.relieve()
		fs.pages.dropAll(ino, off, n)
	}
}

// dropAll returns when the kernel has dropped the pages. If the write-back of a dirty page fails, the kernel marks it
// clean but keeps it, so dropAll repeats the request after any failure.
func (ps *pages) dropAll(ino rfs.InodeID, off, n int64) {
	for failed := uint64(math.MaxUint64); failed != ps.failed.Load(); {
		failed = ps.failed.Load()
		ps.drop(uint64(ino), off, n)
	}
}

func (ps *pages) hasReads(ino rfs.InodeID) bool   { return ps.add(ps.reads, ino, 0) }
func (ps *pages) isDropping(ino rfs.InodeID) bool { return ps.add(ps.whole, ino, 0) }

// forget discards the saved contents of pages, except those that a later READ has replaced.
func (ps *pages) forget(ino rfs.InodeID, off int64, was []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for at := 0; at+pageSize <= len(was); at += pageSize {
		p := page{ino, off + int64(at)}
		if now := ps.was[p]; now != nil && &now[0] == &was[at] {
			delete(ps.was, p)
		}
	}
}

// write writes pages that were changed through a mapping.
func (ps *pages) write(ctx context.Context, f *file, data []byte, off int64) (n int, err error) {
	defer func() {
		if err != nil {
			ps.failed.Add(1)
		}
	}()
	was := f.kept.cleared.mask(ps.before(f.Inode(), off, data), data, off)
	ps.noteCleared(f.kept, f.Inode(), off+int64(len(data)), f.Size())
	if was == nil {
		ps.noteMove(f.Inode())
		defer ps.noteMove(f.Inode())
		return f.WriteMapped(ctx, data, off)
	}
	if err := f.WriteChanged(ctx, data, was, off); err != nil {
		return 0, err
	}
	ps.wrote(f.Inode(), off, data)
	return len(data), nil
}

// before returns the saved contents of the pages that the kernel is now writing as data. It returns nil if none are
// saved, because no other client could change them.
func (ps *pages) before(ino rfs.InodeID, off int64, data []byte) []byte {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	var all []byte
	for at := 0; at < len(data); at += pageSize {
		was := ps.was[page{ino, off + int64(at)}]
		if was == nil {
			continue
		}
		if all == nil {
			all = allChanged(data) // for the pages without saved contents
		}
		copy(all[at:], was)
	}
	return all
}

// allChanged returns bytes that all differ from those of data.
func allChanged(data []byte) []byte {
	was := make([]byte, len(data))
	for i, b := range data {
		was[i] = ^b
	}
	return was
}

// wrote updates the saved contents of pages after they were written.
func (ps *pages) wrote(ino rfs.InodeID, off int64, data []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for at := -int(off % pageSize); at < len(data); at += pageSize {
		if was := ps.was[page{ino, off + int64(at)}]; was != nil {
			copy(was[max(-at, 0):], data[max(at, 0):])
		}
	}
}

// hasSaved reports whether the contents of the first page of s are saved.
func (ps *pages) hasSaved(s pageSpan) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.was[page{s.ino, s.off}] != nil
}
