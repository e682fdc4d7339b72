package sim

import "slices"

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
