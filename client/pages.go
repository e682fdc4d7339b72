package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/placement"
	"rfs/transport/wire"
)

// Kernels keep pages of files that other clients write, for mappings, sendfile(2) and splice(2). The targets know of
// these pages, so that each write can wait until the pages that it made old are gone:
//
//	reader   ReadPages       READ with FlagPages: the target notes the page
//	         Pages.Dropped   DROPPED, once the kernel has none of these bytes any more
//	writer   outdate         the answer to a PREPARE numbers the newest page that it made old
//	         awaitPages      AWAIT, before write(2) returns
//
// The writer holds no lock while it waits, and a store through a mapping does not wait at all: the kernel that has to drop a page
// may have to write it first, and others may wait for that.

// Pages are bytes that a kernel keeps while other clients may write them.
type Pages struct {
	ino  *inode
	read uint32 // number of the READs

	mu sync.Mutex
	at map[rfs.TargetID]bool // targets that gave bytes and noted the pages; nil: the cluster is too old for that. Guarded by mu
}

// ReadPages is ReadAt for the page cache of a kernel. If other clients may write the file now, it returns pages, for which their
// writes wait. The caller must make the kernel drop the bytes soon, and then call Dropped. If pages is nil, the kernel may keep the bytes until
// OnRecall's function is called.
func (f *File) ReadPages(ctx context.Context, p []byte, off int64) (n int, pages *Pages, err error) {
	if off < 0 {
		return 0, nil, fmt.Errorf("read at offset %d: %w", off, rfs.ErrInvalid)
	}
	if err := f.begin(ctx, OpenRead); err != nil {
		return 0, nil, err
	}
	if f.flags&OpenWrite != 0 { // a program may store into the pages
		if err := f.ino.cutTorn(ctx); err != nil {
			f.ino.endUse()
			return 0, nil, err
		}
	}
	if !f.Shared() {
		n, err = f.ino.read(ctx, f, p, off)
		if !f.Shared() { // else a recall may have come before the kernel had the bytes
			f.ino.endUse()
			return n, nil, err
		}
	}
	pages = &Pages{ino: f.ino, read: f.ino.fs.pageReads.Add(1)}
	if f.ino.fs.Map().Has(placement.Version2) {
		pages.at = map[rfs.TargetID]bool{}
	}
	if n, err = f.ino.readPages(ctx, f, p, off, pages); err != nil && !errors.Is(err, io.EOF) {
		go pages.Dropped() // the target may be out of reach
		pages = nil
	}
	return n, pages, err
}

// readPages is read of a file that others write. The kernel keeps whole pages, also past the file's end, where a write
// under way may have put bytes.
func (ino *inode) readPages(ctx context.Context, f *File, p []byte, off int64, pages *Pages) (n int, err error) {
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	if err := ino.keepPages(ctx); err != nil {
		return 0, err
	}
	if err := ino.flush(ctx); err != nil {
		return 0, err
	}
	var size int64
	err = ino.fs.untilPresent(ctx, func() (err error) {
		failed := ino.readStripes(ctx, f, p, off, pages)
		if failed == nil || errors.Is(failed, errAbsent) {
			size, err = ino.sizeNow(ctx, off, off+int64(len(p)))
		}
		return cmp.Or(err, failed)
	})
	if err == nil {
		err = f.Confirm(ctx)
	}
	if err != nil {
		return 0, fmt.Errorf("read %d bytes at %d of %v for pages: %w", len(p), off, ino.id, err)
	}
	n = int(min(max(size-off, 0), int64(len(p))))
	n += len(bytes.TrimRight(p[n:], "\x00"))
	ino.fs.stats.read.add(int64(n))
	ino.accessed(f)
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// mark makes r one of the READs for the pages. pg may be nil.
func (pg *Pages) mark(r *wire.Read) {
	if pg == nil {
		return
	}
	pg.mu.Lock()
	defer pg.mu.Unlock()
	if pg.at != nil {
		pg.at[r.Target] = true
		r.Flags |= wire.FlagPages
		r.Tag = rfs.Tag{Session: r.Session, Seq: pg.read}
	}
}

// Dropped tells the targets that the kernel has none of the bytes any more. It returns when they know, or when a sender will
// tell them. No READ for these pages may follow.
func (pg *Pages) Dropped() {
	pg.mu.Lock()
	at := pg.at
	pg.at = nil
	pg.mu.Unlock()
	fs := pg.ino.fs
	e := wire.CommitEntry{Key: rfs.ShardKey{Inode: pg.ino.id}, Tag: rfs.Tag{Session: fs.Session(), Seq: pg.read}}
	var wg sync.WaitGroup
	for t := range at {
		wg.Go(func() { fs.drops.add(fs, t, e) })
	}
	wg.Wait()
	pg.ino.endUse() // ends the use that ReadPages began: until now the client had to keep the file
}

// Awaited reports whether a writer had to wait for pages of the file since the last call: they should be dropped sooner.
func (f *File) Awaited() bool { return f.ino.awaited.Swap(false) }

// drops gathers the entries of DROPPED messages. While one message is on its way to a target, the next entries gather for the following one.
type drops struct {
	mu sync.Mutex
	by map[rfs.TargetID]*[]wire.CommitEntry // by target, while a sender is at work
}

// add tells the target, or leaves the entry to the sender that is at work there.
func (d *drops) add(fs *FS, t rfs.TargetID, e wire.CommitEntry) {
	d.mu.Lock()
	queue := d.by[t]
	if queue != nil {
		*queue = append(*queue, e)
		d.mu.Unlock()
		return
	}
	if d.by == nil {
		d.by = map[rfs.TargetID]*[]wire.CommitEntry{}
	}
	queue = new([]wire.CommitEntry)
	d.by[t] = queue
	d.mu.Unlock()
	var hdr []byte
	for batch := []wire.CommitEntry{e}; len(batch) > 0; batch = d.next(t, queue) {
		hdr = fs.sayDropped(t, batch, hdr)
	}
}

// next returns the gathered entries. Without any the sender is done.
func (d *drops) next(t rfs.TargetID, queue *[]wire.CommitEntry) (batch []wire.CommitEntry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := min(len(*queue), wire.MaxEntries)
	if n == 0 {
		delete(d.by, t)
	}
	batch, *queue = (*queue)[:n:n], (*queue)[n:]
	return batch
}

// sayDropped tries again until the target has answered: writers wait for that. Otherwise only the end of the target or of the session would free them.
func (fs *FS) sayDropped(t rfs.TargetID, batch []wire.CommitEntry, hdr []byte) []byte {
	hdr = wire.AppendCommit(hdr[:0], &wire.Common{Target: t, Session: fs.Session()}, batch)
	back := retryPause
	for fs.Map().NodeOf(t) != nil {
		ctx, cancel := context.WithTimeout(fs.ctx, fs.cfg.CallTimeout)
		rep, err := fs.targets.call(ctx, t, wire.OpDropped, hdr, nil, nil)
		cancel()
		if err == nil && rep.Status != wire.StatusUnavailable {
			fs.noteAwaited(batch, rep.Header)
			break
		}
		if fs.pause(fs.ctx, back.Next(), nil) != nil {
			break
		}
	}
	return hdr
}

// noteAwaited marks the files for whose pages writers had waited, by the answer to a DROPPED.
func (fs *FS) noteAwaited(batch []wire.CommitEntry, hdr []byte) {
	awaited, err := wire.DecodeCommitReply(hdr, nil)
	if err != nil {
		return
	}
	for _, i := range awaited {
		if int(i) < len(batch) {
			if ino := fs.lookupOpen(batch[i].Key.Inode); ino != nil {
				ino.awaited.Store(true)
			}
		}
	}
}

// allPages stands for the number of the newest page.
const allPages = math.MaxUint64

// outdate notes that a change on the target made pages of other clients' kernels old, up to the page with the number. 0: none.
func (ino *inode) outdate(t rfs.TargetID, number uint64) {
	if number == 0 || !ino.fs.Map().Has(placement.Version2) {
		return
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.old == nil {
		ino.old = map[rfs.TargetID]uint64{}
	}
	ino.old[t] = max(ino.old[t], number)
}

// awaitPages returns when no other client's kernel has a page any more that a finished write of this client made old.
func (ino *inode) awaitPages(ctx context.Context) error {
	ino.mu.Lock()
	old := maps.Clone(ino.old)
	ino.mu.Unlock()
	if len(old) == 0 {
		return nil
	}
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	g, ctx := errgroup.WithContext(ctx)
	for t, number := range old {
		g.Go(func() error { return ino.awaitPagesAt(ctx, t, number) })
	}
	return g.Wait()
}

// awaitPagesAt waits until a target says that the file's pages up to the number are gone. A target that is down has none.
func (ino *inode) awaitPagesAt(ctx context.Context, t rfs.TargetID, number uint64) error {
	fs := ino.fs
	hdr := wire.AppendAwait(nil, &wire.Common{Target: t, Key: rfs.ShardKey{Inode: ino.id}, Session: fs.Session()}, number)
	back := retryPause
	for fs.Map().IsUp(t) {
		if fs.awaits.Acquire(ctx, 1) != nil {
			return ended(ctx)
		}
		attempt, cancel := context.WithTimeout(ctx, fs.cfg.CallTimeout)
		rep, err := fs.targets.call(attempt, t, wire.OpAwait, hdr, nil, nil)
		cancel()
		fs.awaits.Release(1)
		if err == nil && rep.Status != wire.StatusUnavailable {
			break
		}
		if err := fs.pause(ctx, back.Next(), nil); err != nil {
			return fmt.Errorf("another client has old pages of %v: %w", ino.id, err)
		}
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.old[t] <= number {
		delete(ino.old, t)
	}
	return nil
}

// awaitVisible ends a write of n bytes: from now on other clients see them also in mapped pages.
func (ino *inode) awaitVisible(ctx context.Context, n int, err error) (int, error) {
	if n > 0 {
		if err := ino.awaitPages(ctx); err != nil {
			return 0, err // a caller that got a count would pass over the error
		}
	}
	return n, err
}

// maxAwaits is the most AWAITs under way: they take message credits that writes need.
const maxAwaits = 32

// cutTime bounds how long a truncation waits for other clients' pages. The kernel writes no page of a file while it truncates
// it: two clients that truncate one file would wait for each other.
const cutTime = time.Second

// awaitCut is awaitPages after a truncation or a punched hole. The caller has released inode.io.
func (ino *inode) awaitCut(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, cutTime)
	defer cancel()
	_ = ino.awaitPages(ctx) // the truncation itself is done, even if a client still has pages
}
