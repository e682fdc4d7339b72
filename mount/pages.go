package mount

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
)

// pages are the pages of files in the kernel's page cache that other clients may change. Also with direct I/O the kernel
// uses its page cache for mappings, sendfile(2) and splice(2): it reads a page once, and then keeps it. A write of
// another client waits until the pages that it made old are dropped (client/pages.go).
//
//	READ of a page      the mount remembers the bytes. After 0.2 ms it makes the kernel drop the page, and then
//	                    tells the targets
//	the page is dirty   the kernel writes it, whole, before it drops it. The mount writes only the bytes that differ
//	                    from the remembered ones, so that bytes stay that others wrote beside them
//
// Pages of files that no other client writes stay until a recall. A lock or an unlock drops the others at once (fileSystem.dropGuarded).
type pages struct {
	drop     func(ino uint64, off, n int64) // returns when the kernel has written and dropped them
	failed   atomic.Uint64                  // writes of pages
	shrinks  shrinks
	tails    tails
	upgrades upgrades

	// These two are nil from Linux 6.16 on.
	copies     *copies
	keepSpares func(f *file, off int64, n int) bool

	mu    sync.Mutex
	was   map[page][]byte           // guarded by mu
	reads map[rfs.InodeID]int       // READs that are under way, or whose pages are still to be dropped; guarded by mu
	whole map[rfs.InodeID]int       // drops of all pages that are under way; guarded by mu
	moved map[rfs.InodeID]time.Time // during such a drop, when a WRITE of whole pages last began or ended; guarded by mu
}

type page struct {
	ino rfs.InodeID
	off int64
}

// pageTime is how long the kernel keeps a page: long enough for a program to get its bytes. A writer on another client waits no longer.
const pageTime = 200 * time.Microsecond

// maxStoreTime is the longest time for pages of a program that stores into a mapping. Its pages are written, dropped and read again and again.
// Each time that this happens within a second, the kernel keeps them a millisecond longer, so that the program mostly works and does not wait. When a
// write of another client had to wait for a page, the time is short again.
const maxStoreTime = 250 * time.Millisecond

// pageLife is how long the kernel keeps pages that were read through a handle which can store into them. Guarded by pages.mu.
type pageLife struct {
	since time.Time
	last  time.Duration
}

// next returns how long the kernel keeps the next pages. If another client had to wait for some, that is short.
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

// fillPages reads buf for the page cache. longer is that of fetchPages.
func (fs *fileSystem) fillPages(ctx context.Context, f *file, writable bool, buf []byte, off int64) (n int, longer bool, err error) {
	ps := &fs.pages
	ps.add(ps.reads, f.Inode(), 1)
	last := ps.tails.begin(f, off+int64(len(buf)))
	n, given, longer, err := fs.fetchPages(ctx, f, buf, off)
	if given == nil {
		ps.tails.end(last)
		ps.keep(f.Inode(), off, len(buf))
		return n, longer, err
	}
	fs.sizes.noteDrop(f.Inode())
	ps.give(f, writable, off, buf[:n], len(buf), given, last)
	return n, longer, err
}

// add adds n to the count of a file, and reports whether that is above 0.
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

// keep ends a READ whose n bytes at off the kernel may keep. What an earlier READ has left of these pages is out of date.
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

// give remembers n bytes at off that the kernel is about to get, data and then zeros, and makes it drop them soon.
func (ps *pages) give(f *file, writable bool, off int64, data []byte, n int, given *client.Pages, last tail) {
	was := make([]byte, n)
	copy(was, data)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ino, life := f.Inode(), pageTime
	if writable {
		life = f.pageLife.next(f.Awaited())
	}
	for at := 0; at+pageSize <= n; at += pageSize {
		ps.was[page{ino, off + int64(at)}] = was[at : at+pageSize]
	}
	time.AfterFunc(life, func() {
		ps.shrinks.await(ino)
		if ps.copies != nil && f.kept.mayBeDirty() {
			ps.keepSpares(f, off, n)
		}
		ps.dropAll(ino, off, int64(n))
		ps.tails.end(last)
		given.Dropped()
		if ps.copies != nil && f.kept.mayBeDirty() {
			time.Sleep(forgetLull)
			ps.copies.settle(ino, forgetLull)
		}
		ps.forget(ino, off, was)
		ps.add(ps.reads, ino, -1)
	})
}

// wroteAround notes that n bytes at off were written. A direct write goes around the page cache, where mappings and other handles may have them.
// Kernels before 6.6 keep these pages, and most later ones keep those that were read during the write.
func (ps *pages) wroteAround(ino rfs.InodeID, f *file, off int64, n int) {
	if f.direct && f.kept.filled.Load() && n > 0 { // the pages of any other write are locked, and the kernel keeps them right
		ps.dropAll(ino, off, int64(n))
	}
}

// dropAll returns when the kernel has dropped the pages. If a write of a dirty page fails, the kernel keeps the page and takes it for
// written, so it gets the order once more.
func (ps *pages) dropAll(ino rfs.InodeID, off, n int64) {
	for failed := uint64(math.MaxUint64); failed != ps.failed.Load(); {
		failed = ps.failed.Load()
		ps.drop(uint64(ino), off, n)
	}
}

// startDrop begins dropAll of a whole file. The channel is closed at its end.
func (ps *pages) startDrop(ino rfs.InodeID) <-chan struct{} { return ps.startDropWith(ino, 0) }

// startDropWith is startDrop with a lull for copies.settle. The wait before the drop lets WRITEs find their pages.
func (ps *pages) startDropWith(ino rfs.InodeID, lull time.Duration) <-chan struct{} {
	dropped := make(chan struct{})
	ps.add(ps.whole, ino, 1)
	go func() {
		defer close(dropped)
		defer ps.noteMove(ino)
		ps.copies.settle(ino, 0)
		ps.upgrades.dropAround(ino, ps.dropAll)
		ps.copies.settle(ino, lull)
		if !ps.add(ps.whole, ino, -1) {
			ps.upgrades.wake(ino)
		}
	}()
	return dropped
}

// A drop may need the answer to a request that itself waits for the recall. So a recall waits for recallWait if the kernel
// writes no pages, and else until it has written none for recallStall.
const (
	recallWait  = time.Second
	recallStall = 10 * time.Second
)

// recall has the kernel write and drop a file's pages before another client uses it. Pages from the time of the lease are
// written whole, so that a late one would overwrite that client's bytes.
func (ps *pages) recall(ino rfs.InodeID) {
	dropped := ps.startDropWith(ino, recallLull)
	for wait := recallWait; wait > 0 && !isClosed(dropped); {
		pause.Until(context.Background(), wait, dropped)
		ps.mu.Lock()
		wait = time.Until(ps.moved[ino].Add(recallStall))
		ps.mu.Unlock()
	}
}

// noteMove notes that the drops of a whole file make progress, or have ended.
func (ps *pages) noteMove(ino rfs.InodeID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.whole[ino] > 0 {
		ps.moved[ino] = time.Now()
	} else {
		delete(ps.moved, ino)
	}
}

func (ps *pages) hasReads(ino rfs.InodeID) bool   { return ps.add(ps.reads, ino, 0) }
func (ps *pages) isDropping(ino rfs.InodeID) bool { return ps.add(ps.whole, ino, 0) }

// forget forgets the bytes, unless the kernel has read them again.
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
	was := ps.before(f.Inode(), off, data)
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

// before returns the bytes that the kernel had read where it now writes data, or nil if no other client could change these pages.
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
			all = make([]byte, len(data))
			for i, b := range data { // of the other pages all bytes differ
				all[i] = ^b
			}
		}
		copy(all[at:], was)
	}
	return all
}

// wrote remembers the written bytes as those that the kernel has now.
func (ps *pages) wrote(ino rfs.InodeID, off int64, data []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for at := 0; at < len(data); at += pageSize {
		copy(ps.was[page{ino, off + int64(at)}], data[at:])
	}
}
