package mount

import (
	"sync/atomic"

	"rfs"
)

// From Linux 6.17 on, a write-back clears the rest of the page in which the kernel believes that the file ends. The
// page stays cached. If another client has appended there, the next WRITE after the kernel has learned of that has
// zeros for these bytes. So the mount drops such a page, and until then takes its zeros for no change. A WRITE of pages
// shows the clearing: it ends in the middle of a page, before the file does. If the size grows before that WRITE is
// sent, it shows nothing, and gaps.go takes over.

// clearedEnd has the ranges of cached pages that the kernel may have cleared. Each is nil if there is none.
type clearedEnd struct {
	span atomic.Pointer[pageSpan] // shown by a WRITE
	gap  atomic.Pointer[gap]
}

// noteRead forgets a range if the kernel reads its page again.
func (c *clearedEnd) noteRead(read pageSpan) {
	if s := c.span.Load(); s != nil && s.meets(read) {
		c.span.CompareAndSwap(s, nil)
	}
	if g := c.gap.Load(); g != nil && g.meets(read) && !g.isOpen() {
		c.gap.CompareAndSwap(g, nil)
	}
}

// noteBuffered forgets the gap, since a buffered write can fill its page without a READ. The inode's lock has made the
// write wait for a truncation, fallocate or write that began the gap, at whose end that page is dropped.
func (c *clearedEnd) noteBuffered() { c.gap.Store(nil) }

// mask makes the cleared bytes of a WRITE count as unchanged. It takes and returns a result of pages.before.
func (c *clearedEnd) mask(was, data []byte, off int64) []byte {
	if s := c.span.Load(); s != nil {
		was = s.maskZeros(was, data, off)
	}
	if g := c.gap.Load(); g != nil {
		was = g.maskZeros(was, data, off)
	}
	return was
}

func (s pageSpan) maskZeros(was, data []byte, off int64) []byte {
	for i := max(s.off-off, 0); i < min(s.off+s.n-off, int64(len(data))); i++ {
		if data[i] != 0 {
			continue
		}
		if was == nil {
			was = allChanged(data)
		}
		was[i] = 0
	}
	return was
}

// noteCleared notes a write-back that begins while the kernel's size is from, in a file of the given size.
//
// A kernel that writes copies clears nothing. It also raises its size without a guard, so the note could outlast that
// call and hide the zeros that the program then stores.
func (ps *pages) noteCleared(f *keptFile, ino rfs.InodeID, from, size int64) {
	rest := restOfPage(from)
	if rest == 0 || size <= from || ps.copies != nil {
		return
	}
	if s := (&pageSpan{ino, from, min(rest, size-from)}); f.cleared.span.CompareAndSwap(nil, s) {
		go func() {
			ps.noteDrop(ino)
			ps.dropAll(ino, s.off, s.n)
			f.cleared.span.CompareAndSwap(s, nil)
		}()
	}
}
