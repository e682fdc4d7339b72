package sim

import (
	"errors"
	"slices"

	"rfs"
)

// A client drops buffered bytes that full targets keep refusing, and reports that to their writer. The file's size may
// include them by then. A read of them fails with EIO instead of returning zeros, as docs/user/guide.md says.

// markDropped records calls whose bytes the client may have dropped.
func (h *history) markDropped(ops []*op) {
	h.markUnsure(ops)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropped = append(h.dropped, ops...)
}

// meetsDropped reports whether a read overlaps such a write, so that it may fail.
func (h *history) meetsDropped(read *op) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.dropped, func(w *op) bool {
		return w.id != 0 && w.file == read.file && w.off < read.off+read.n && read.off < w.off+w.n
	})
}

// sharesDropped reports whether such a write explains err, the result of reading all of a snapshot or a clone of the
// workers' file i. These have the file's size and stripes, so they lack the same bytes.
func (w *worker) sharesDropped(err error, i int) bool {
	if !errors.Is(err, rfs.ErrCorrupt) {
		return false
	}
	w.noteLostWrites()
	return w.h.meetsDropped(&op{file: i, n: fileGrains})
}
