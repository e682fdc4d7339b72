package pinned

import (
	"context"
	"errors"
	"slices"

	"rfs"
)

// ErrReadAhead refuses a READ of several pages. The kernel then reads each page when a program needs it.
var ErrReadAhead = errors.New("a page of the read-ahead may be the buffer of a call")

// BeforeFill is called before the kernel gets n bytes for its page cache.
func (w *Watch) BeforeFill(ctx context.Context, ino rfs.InodeID, off int64, n int) error {
	w.endSpares(ino, off, n)
	f := w.find(ino)
	if f == nil {
		return nil
	}
	w.mu.Lock()
	pages := f.dropped(off, off+int64(n))
	refuse := w.refuses(pages, off, n)
	w.mu.Unlock()
	if refuse {
		return ErrReadAhead
	}
	if err := w.rescue(ctx, f, pages); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range pages {
		if p.replaced, p.refused = true, false; !p.sure {
			p.forget()
		}
	}
	for at := range overlapping(f.stale, off, off+int64(n)) {
		delete(f.stale, at)
	}
	w.tidy(f)
	return nil
}

// refuses reports whether a READ over some watched pages is a read-ahead. mu is held.
//
// The READ of a large folio looks like one, and its failure would be the program's. It follows a refused read-ahead.
func (w *Watch) refuses(pages []*page, off int64, n int) bool {
	if len(pages) == 0 || n <= pageSize {
		return false
	}
	mayBeFolio := w.cfg.LargeFolios && n&(n-1) == 0 && off%int64(n) == 0
	for _, p := range pages {
		mayBeFolio = mayBeFolio && p.refused
		p.refused = true
	}
	return !mayBeFolio
}

// BeforeRead is called before the bytes [off, end) of a file are read past the page cache.
func (w *Watch) BeforeRead(ctx context.Context, ino rfs.InodeID, off, end int64) error {
	return w.rescueRange(ctx, ino, off, end, (*file).within)
}

// BeforeChange is called before the bytes [off, end) of a file are changed by anything but a mapping.
func (w *Watch) BeforeChange(ctx context.Context, ino rfs.InodeID, off, end int64) error {
	err := w.rescueRange(ctx, ino, off, end, (*file).dropped)
	if f := w.find(ino); f != nil && err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		f.supersede(off, end)
	}
	return err
}

func (w *Watch) rescueRange(ctx context.Context, ino rfs.InodeID, off, end int64, pick func(*file, int64, int64) []*page) error {
	f := w.find(ino)
	if f == nil {
		return nil
	}
	w.mu.Lock()
	pages := pick(f, off, end)
	w.mu.Unlock()
	return w.rescue(ctx, f, pages)
}

// Clears says that the kernel may clear the bytes [off, end) of its pages, for a hole or a smaller size. It does so only
// in the pages at both ends, and drops those between.
func (w *Watch) Clears(ino rfs.InodeID, off, end int64) {
	w.endSpares(ino, off, 1)
	w.endSpares(ino, end-1, 1)
	f := w.find(ino)
	if f == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, edge := range [...]int64{off, end} {
		p := f.newest(edge - edge%int64(pageSize))
		if p == nil || p.replaced || p.off == edge {
			continue
		}
		from, to := int(max(off-p.off, 0)), int(min(end-p.off, int64(pageSize)))
		if p.clearedTo > 0 {
			from, to = min(from, p.clearedFrom), max(to, p.clearedTo)
		}
		p.clearedFrom, p.clearedTo = from, to
	}
}

// Loosen says that the kernel has dropped a file's pages for another client, which should see late bytes soon.
func (w *Watch) Loosen(ino rfs.InodeID) {
	if f := w.find(ino); f != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		f.loosen()
	}
}

// Sync returns when the file has all bytes that have reached its dropped pages, and its mappings show them. The caller's
// request must not keep the kernel from writing and dropping pages.
//
// A lock names its thread, and others pass 0. The calls of a thread lie between its requests, so it need not look again at
// the thousands of copies that its earlier locks have left of a page. It still looks at the newest, for asynchronous calls.
func (w *Watch) Sync(ctx context.Context, ino rfs.InodeID, thread uint32) error {
	f := w.find(ino)
	if f == nil {
		return nil
	}
	err := w.rescueLoose(ctx, f, thread)
	w.mu.Lock()
	var stale []*change
	for _, changes := range f.stale {
		stale = append(stale, changes...)
	}
	stale = slices.DeleteFunc(stale, func(c *change) bool { return c.refreshed })
	w.mu.Unlock()
	w.refresh(f, stale)
	return err
}

// Lost returns, once, why late bytes of a file could not be written. As with a failed write-back, fsync and close report
// that, and other requests go on.
func (w *Watch) Lost(ino rfs.InodeID) (err error) {
	if f := w.find(ino); f != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		err, f.lost = f.lost, nil
		w.tidy(f)
	}
	return err
}

// rescueLoose rescues from all pages that the kernel may have dropped. It writes the others by itself.
func (w *Watch) rescueLoose(ctx context.Context, f *file, thread uint32) error {
	w.mu.Lock()
	witnesses := slices.Compact(slices.Clone(f.witnesses))
	w.mu.Unlock()
	isGone := slices.ContainsFunc(witnesses, func(off int64) bool {
		n, _ := w.cfg.Retrieve(f.ino, off, 1, nil) // an error leaves the doubt
		return n == 0
	})
	w.mu.Lock()
	if isGone || len(f.stale) > 0 {
		f.loosen()
	}
	var pages []*page
	seen, added := f.synced[thread], f.added
	for i := 0; i < len(f.queue) && f.queue[i].loose; i++ {
		if p := f.queue[i]; !p.buried || p.number > seen {
			pages = append(pages, p)
		}
	}
	w.mu.Unlock()
	if err := w.rescue(ctx, f, pages); err != nil || thread == 0 {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(f.synced) > maxThreads {
		clear(f.synced)
	}
	f.synced[thread] = added
	return nil
}
