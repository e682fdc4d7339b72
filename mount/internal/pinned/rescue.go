package pinned

import (
	"bytes"
	"context"
	"fmt"
)

// rescue finds the bytes that have changed in the given pages since they were last written, and writes them to the
// file.
//
// The first comparison runs without the file's lock, because it nearly always finds nothing. That is safe: a
// concurrent rescue updates its pages only at the end, so this one sees the same difference and waits for the lock.
func (w *Watch) rescue(ctx context.Context, f *file, pages []*page) error {
	var changed []*page
	if err := w.compareAll(pages, func(p *page, _ []byte) { changed = append(changed, p) }); err != nil || changed == nil {
		return err
	}
	f.order.Lock()
	defer f.order.Unlock()
	var changes []*change
	var h Handle
	err := w.compareAll(changed, func(p *page, now []byte) {
		h, changes = f.handle, append(changes, &change{page: p, was: bytes.Clone(p.was), now: bytes.Clone(now)})
	})
	for err == nil && len(changes) > 0 {
		n := 1
		for n < len(changes) && n*pageSize < ShelfSize && changes[n].page.off == changes[n-1].end() {
			n++
		}
		err = w.writeRun(ctx, f, h, changes[:n])
		changes = changes[n:]
	}
	return err
}

func (c *change) end() int64 { return c.page.off + int64(len(c.now)) }

// compareAll is compare for pages on any shelves. It takes mu for one shelf at a time.
func (w *Watch) compareAll(pages []*page, differs func(p *page, now []byte)) (err error) {
	for len(pages) > 0 && err == nil {
		w.mu.Lock()
		pages, err = w.compare(pages, differs)
		w.mu.Unlock()
	}
	return err
}

// compare checks the leading run of pages that are adjacent on one shelf, and returns the remaining pages. It calls
// differs for each page whose contents have changed. mu is held.
func (w *Watch) compare(pages []*page, differs func(p *page, now []byte)) (rest []*page, _ error) {
	for len(pages) > 0 && pages[0].was == nil {
		pages = pages[1:]
	}
	if len(pages) == 0 {
		return nil, nil
	}
	s, from := pages[0].shelf, pages[0].pos
	n, to := 0, from
	for ; n < len(pages) && pages[n].shelf == s && pages[n].pos == to; n++ {
		to += len(pages[n].was)
	}
	all, err := w.lens.read(s, from, to)
	if err != nil {
		return nil, err
	}
	for _, p := range pages[:n] {
		now := all[p.pos-from:][:len(p.was)]
		for i := p.clearedFrom; i < min(p.clearedTo, len(now)); i++ {
			if now[i] == 0 {
				now[i] = p.was[i]
			}
		}
		if !bytes.Equal(now, p.was) {
			differs(p, now)
		}
	}
	return pages[n:], nil
}

// writeRun writes the changes of adjacent pages. Like any store into a mapping, it never extends the file. f.order is
// held.
func (w *Watch) writeRun(ctx context.Context, f *file, h Handle, run []*change) error {
	var now, was []byte
	for _, c := range run {
		now, was = append(now, c.now...), append(was, c.was...)
	}
	off := run[0].page.off
	var err error
	if n := min(int64(len(now)), h.Size()-off); n > 0 && !bytes.Equal(now[:n], was[:n]) {
		if err = h.WriteChanged(ctx, now[:n], was[:n], off); err != nil && ctx.Err() != nil {
			return err // the next rescue finds the bytes again
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		f.lost = fmt.Errorf("write what a call has put into a mapping of %v: %w", f.ino, err)
	}
	var stale []*change
	for _, c := range run {
		p := c.page
		if p.was != nil {
			p.was = c.now
		}
		if p.replaced {
			f.stale[p.off], stale = append(f.stale[p.off], c), append(stale, c)
		} else if err == nil {
			w.cfg.Wrote(f.ino, p.off, c.now)
		}
	}
	if stale != nil { // the caller's request may have one of these pages locked
		go w.refresh(f, stale)
	}
	return nil
}

// refresh makes the kernel drop the pages that it read before the given changes were rescued.
func (w *Watch) refresh(f *file, stale []*change) {
	for _, c := range stale {
		w.cfg.Drop(f.ino, c.page.off, int64(pageSize))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range stale {
		c.refreshed = true
		f.dropped(c.page.off, c.end())
		f.prune(c.page.off)
	}
	w.tidy(f)
}
