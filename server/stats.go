package server

import (
	"rfs/chunkstore"
	"rfs/internal/observe/metrics"
)

// measure passes Stats to Prometheus.
func (s *Server) measure(emit metrics.Emit) {
	st, n := s.Stats(), s.opts.Node.Name
	for event, v := range map[string]int64{"settled": st.Settled, "forward": st.Forward, "back": st.Back, "lost": st.Lost,
		"repair": st.Repairs, "repair_error": st.RepairErrors, "fold": st.Folds, "fold_error": st.FoldErrors, "repack": st.Repacks, "repack_error": st.RepackErrors, "gather": st.Gathers} {
		emit("rfs_stripe_events_total", float64(v), n, event)
	}
	emit("rfs_repair_bytes_total", float64(st.RepairBytes), n)
	emit("rfs_resync_slots", float64(st.SlotsSyncing), n)
	emit("rfs_resync_slots_total", float64(st.SlotsSynced), n)
	emit("rfs_resync_stripes_total", float64(st.StripesCompared), n)
	for reason, v := range s.Freed() {
		emit("rfs_freed_total", float64(v), n, reason)
	}
	for _, t := range s.targets {
		emit("rfs_quarantine_bytes", float64(t.reclaim.Quarantine.Bytes()), t.label)
		emit("rfs_quarantine_events_total", float64(t.reclaim.Kept.Load()), t.label, "kept")
		emit("rfs_quarantine_events_total", float64(t.reclaim.Missed.Load()), t.label, "missed")
		emit("rfs_quarantine_events_total", float64(t.reclaim.Evicted.Load()), t.label, "evicted")
		t.scrub.Measure(emit)
		unconverted := 0.0
		if t.store.Identity().Format == chunkstore.FormatVersion || t.store.Converting() {
			unconverted = 1
		}
		emit("rfs_store_unconverted", unconverted, t.label)
	}
	emit("rfs_stripe_backlog", float64(st.Backlog), n)
}

// Freed returns how often the server's targets have freed bytes, for each reason in docs/internals/freeing.md.
func (s *Server) Freed() map[string]int64 {
	sums := map[string]int64{}
	for _, t := range s.targets {
		t.reclaim.AddFreed(sums)
	}
	return sums
}

// Stats count a Server's finished and pending background work.
type Stats struct {
	Settled, Forward, Back, Lost int64 // stripes settled; versions completed, dropped, lost
	Repairs, RepairBytes         int64 // parts sent to members that lacked them, and their bytes
	RepairErrors                 int64
	Folds, FoldErrors            int64
	Repacks, RepackErrors        int64 // packs of small files that were rewritten
	Gathers                      int64 // stripes written for several clients
	SlotsSynced                  int64 // slots synced since the start
	SlotsSyncing                 int64 // slots still to be synced
	StripesCompared              int64
	Backlog                      int // stripes that the janitor has to look at
}

// Stats returns the server's counters.
func (s *Server) Stats() Stats {
	c, h := &s.leader.Counts, s.healer
	st := Stats{
		Settled: c.Settled.Load(), Forward: c.Forward.Load(), Back: c.Back.Load(), Lost: c.Lost.Load(),
		Repairs: h.Repairs.Load(), RepairBytes: h.RepairBytes.Load(), RepairErrors: h.RepairErrors.Load(),
		Folds: c.Folds.Load(), FoldErrors: c.FoldErrors.Load(),
		Repacks: c.Repacks.Load(), RepackErrors: c.RepackErrors.Load(), Gathers: c.Gathers.Load(),
	}
	for _, t := range s.targets {
		st.SlotsSyncing += t.resync.Syncing.Load()
		st.SlotsSynced += t.resync.Synced.Load()
		st.StripesCompared += t.resync.Compared.Load()
		st.Backlog += t.janitor.Backlog()
	}
	return st
}
