package hub

import (
	"sync/atomic"

	"rfs/internal/mountapi/ring"
	"rfs/internal/observe/metrics"
)

// reasons holds the metric labels of the fallback results, indexed by ring.Unbound minus the result.
var reasons = [...]string{0: "unbound", ring.Unbound - ring.Mapped: "mapped", ring.Unbound - ring.Privileged: "privileged", ring.Unbound - ring.Cached: "cached"}

// counts holds the counters for the metrics that limits does not provide.
type counts struct {
	rings     atomic.Int64
	fallbacks [len(reasons)]atomic.Int64
}

// note counts a result if it is a fallback, which hands the request back to the program.
func (c *counts) note(result int64) {
	if i := uint64(ring.Unbound - result); i < uint64(len(c.fallbacks)) {
		c.fallbacks[i].Add(1)
	}
}

func (h *Hub) measure(emit metrics.Emit) {
	for i, reason := range reasons {
		emit("rfs_ring_fallbacks_total", float64(h.counts.fallbacks[i].Load()), reason)
	}
	h.mu.Lock()
	sessions := len(h.sessions)
	h.mu.Unlock()
	h.limits.mu.Lock()
	used, refused, rings := h.limits.used, h.limits.refused, int(h.counts.rings.Load())
	h.limits.mu.Unlock()
	emit("rfs_ring_objects", float64(sessions), "sessions")
	emit("rfs_ring_objects", float64(rings), "rings")
	emit("rfs_ring_objects", float64(max(used.objects-sessions-rings, 0)), "buffers")
	emit("rfs_ring_memory_bytes", float64(used.bytes), "used")
	emit("rfs_ring_memory_bytes", float64(h.cfg.Memory), "limit")
	emit("rfs_ring_refusals_total", float64(refused.objects), "rings")
	emit("rfs_ring_refusals_total", float64(refused.bytes), "ring_memory")
}
