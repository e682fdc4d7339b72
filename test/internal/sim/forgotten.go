package sim

import "rfs/placement"

// A truncation cuts off the writes with lower tags than its own. From cluster version 2 on, a write within a shared file returns before
// the metadata service has heard of its clock. If the client then dies, the targets tell that clock, but only from version 3 on. So in between,
// the bytes of a dead writer whose clock was ahead may come back when the file grows (docs/admin/upgrading.md).

// forgetsClocks reports whether that can happen to a write that returns now.
func (c *cluster) forgetsClocks() bool {
	return c.hasWrongClocks() && c.version() == placement.Version2 && !c.upgraded.Load()
}

// markForgotten marks such writes, whose client has died before it synced or closed their files.
func (h *history) markForgotten(ops []*op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range ops {
		o.forgotten = true
	}
}

// spared returns the writes that o may leave in a grain, if it is a truncation. The stripe with the new end keeps none: it gets
// zeros, which go above all that its targets have.
func (h *history) spared(o *op, at int) (ids []uint32) {
	const stripe = k * unit / grain
	if o.read || o.id != 0 || at/stripe*stripe < o.off {
		return nil
	}
	for _, w := range h.ops {
		if w.forgotten && w.file == o.file && w.off <= at && at < w.off+w.n {
			ids = append(ids, w.id)
		}
	}
	return ids
}
