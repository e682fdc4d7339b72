package leader

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/server/internal/peer"
)

// A sweep is the position in a slot up to which the folder has looked for stripes to fold.
type sweep struct {
	peer.SlotRef
	next rfs.ShardKey
}

// planSweep notes that a slot is to be swept. The caller holds mu.
func (f *folder) planSweep(ref peer.SlotRef) { f.unswept[ref] = cmp.Or(f.unswept[ref], time.Now()) }

// planSweeps calls planSweep for the target's slots that pick chooses.
func (f *folder) planSweeps(pick func(peer.Slot) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for sl := range peer.All(f.host.Map()) {
		if pick(sl) && f.isInCharge(sl) {
			f.planSweep(sl.Ref())
		}
	}
}

// planDailySweeps plans the sweeps of each hour that has begun since the last call.
func (f *folder) planDailySweeps(now time.Time) {
	hour := now.Unix() / 3600
	if passed := hour - cmp.Or(f.hour, hour); passed > 0 {
		f.planSweeps(func(sl peer.Slot) bool { return (hour+int64(sl.ID))%24 < passed })
	}
	f.hour = hour
}

// watchSpace notes whether the target is nearly full. Space that is about to be freed counts as free.
func (f *folder) watchSpace(u *chunkstore.Usage) {
	if u == nil {
		return
	}
	free := float64(u.Free+u.Held+u.Pending) / float64(u.Capacity)
	if free > roomyAbove {
		f.tight.Store(false)
	} else if free < tightBelow && !f.tight.Swap(true) {
		f.planSweeps(func(peer.Slot) bool { return true })
	}
}

// nextSweep begins the sweep that has waited longest, among the slots that can be folded now. It returns nil if there
// is none.
func (f *folder) nextSweep() *sweep {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, ref := range slices.SortedFunc(maps.Keys(f.unswept), func(a, b peer.SlotRef) int { return f.unswept[a].Compare(f.unswept[b]) }) {
		if sl, ok := peer.Find(f.host.Map(), ref.Pool, ref.Slot); !ok || sl.CanFold() {
			delete(f.unswept, ref)
			return &sweep{SlotRef: ref}
		}
	}
	return nil
}

// continueSweep does the next task of a sweep, if the queue has room for what it may find.
func (f *folder) continueSweep() {
	if f.sweep == nil {
		f.sweep = f.nextSweep()
	}
	if f.sweep == nil || f.backlog() > maxQueued-sweepShards {
		return
	}
	end, err := f.opts.BeginTask()
	if err != nil {
		return
	}
	defer end()
	if !f.queueFrom(f.sweep) {
		f.sweep = nil
	}
	pause.Signal(f.wake)
}

// queueFrom judges the next shards of a sweep, and reports whether the slot has more.
func (f *folder) queueFrom(s *sweep) (more bool) {
	sl, ok := peer.Find(f.host.Map(), s.Pool, s.Slot)
	if !ok || !f.isInCharge(sl) {
		return false
	}
	listed := 0
	for sh, err := range f.t.Store.Scan(s.Pool, s.Slot, s.next) {
		if err != nil {
			f.host.Log.Warn("could not list a slot to find stripes to fold", "target", f.t.Name, "slot", s.Slot, "err", err)
			break
		}
		if listed++; listed > sweepShards {
			s.next = sh.Key
			return true
		}
		if f.judge(sl, peer.VersionsOf(sh.Versions), f.policy.may.Idle) != keep {
			f.add(peer.StripeOf(sh.Key), queued{s.SlotRef, time.Now()}, maxQueued)
		}
	}
	return false
}
