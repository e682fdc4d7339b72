package sim

import "rfs/placement"

// A truncation removes the writes whose tags are lower than its own. From cluster version 2 on, a write inside a
// shared file returns before the metadata service has learnt the writer's clock. If the writer then dies, the targets
// report its clock, but only from version 3 on. So in version 2, the bytes of a dead writer whose clock was ahead can
// survive a truncation, and reappear when the file grows (docs/admin/upgrading-older.md).

// forgetsClocks reports whether a write that returns now could survive a truncation in this way.
func (c *cluster) forgetsClocks() bool {
	return c.hasWrongClocks() && c.version() == placement.Version2 && !c.upgraded.Load()
}

// markForgotten marks writes whose clock may never be reported, because their client died before it synced or closed
// their files.
func (h *history) markForgotten(ops []*op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range ops {
		o.forgotten = true
	}
}

// spared returns the writes that may survive the truncation o in the grain at. It returns nil if o is not a
// truncation. No write survives in the stripe that contains the new end of the file, because that stripe is
// overwritten with zeros whose tag is higher than any on its targets.
func (h *history) spared(o *op, at int) (ids []uint32) {
	const stripe = stripeSize / grain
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
