package heal

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/server/internal/peer"
)

// A slot with only k whole members lets no fsync succeed until its leader reports that they are alive
// (placement.Map.AwaitsReport). That report must not queue behind the syncs of other slots, which can take hours.
//
// After the report the slot depends on each of these members. So the leader delays it while nobody asks for a SYNC, and
// a site that stops its servers one after the other can still start without any one of them.

// idleTicks is that delay, and also how long a SYNC counts: its client may wait for the map without asking again.
const idleTicks = 30

// A voucher has the state of these reports.
type voucher struct {
	began time.Time
	until atomic.Int64  // the last SYNC counts until this many ns after began
	asked chan struct{} // a SYNC has arrived
	busy  bool          // a report is delayed or under way; only Run's goroutine uses it
}

// SyncAsked notes that a client or a peer waits for the target's writes to be durable.
func (r *Resync) SyncAsked() {
	r.voucher.until.Store(int64(time.Since(r.voucher.began) + idleTicks*r.host.Tick))
	pause.Signal(r.voucher.asked)
}

// vouch starts the report, if slots await one from this target.
func (r *Resync) vouch(m *placement.Map) {
	if r.voucher.busy || len(r.awaitingReport(m)) == 0 {
		return
	}
	r.voucher.busy = true
	r.do(func() func() {
		r.awaitSync()
		m := r.host.Map()
		if r.reportAlive(m); r.host.Map().Epoch == m.Epoch {
			pause.For(r.host.Ctx, r.host.Tick)
		}
		return func() { r.voucher.busy = false }
	})
}

func (r *Resync) awaitingReport(m *placement.Map) (slots []peer.Slot) {
	for sl := range peer.All(m) {
		if sl.AwaitsReportOf(r.t.ID) {
			slots = append(slots, sl)
		}
	}
	return slots
}

// awaitSync returns when a SYNC counts, and at the latest after idleTicks.
func (r *Resync) awaitSync() {
	v, idle := &r.voucher, time.After(idleTicks*r.host.Tick)
	for int64(time.Since(v.began)) >= v.until.Load() {
		select {
		case <-v.asked:
		case <-idle:
			return
		case <-r.host.Ctx.Done():
			return
		}
	}
}

// reportAlive reports the awaiting slots whose live members all answer.
func (r *Resync) reportAlive(m *placement.Map) {
	slots, answers := r.awaitingReport(m), map[rfs.TargetID]*bool{}
	for _, sl := range slots {
		for _, id := range sl.Members {
			answers[id] = new(bool)
		}
	}
	_ = parallel.Each(slices.Collect(maps.Keys(answers)), max(len(answers), 1), func(id rfs.TargetID) error {
		*answers[id] = r.hasMap(id, 0)
		return nil
	})
	var alive []placement.SlotEpoch
	for _, sl := range slots {
		if !slices.ContainsFunc(sl.Members, func(id rfs.TargetID) bool { return !*answers[id] }) {
			alive = append(alive, placement.SlotEpoch{Pool: sl.Pool.ID, Slot: sl.ID, Epoch: sl.Epoch})
		}
	}
	if len(alive) > 0 {
		_, _ = r.reportOnce(m, alive) // it logs a failure, and vouch tries again
	}
}
