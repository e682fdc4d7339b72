package heal

import (
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// reportOnce reports synced slots to the metadata service and fetches the new map, in which the target replaces the
// old member of each position that was moving to it. An old member with the old map may still serve readers with the
// old map, and these must not miss a write. So the target refuses writes in such a slot until the old member has the
// new map. It waits for half a lease at most, because by then the old member either has the map or is fenced.
func (r *Resync) reportOnce(m *placement.Map, up []placement.SlotEpoch) (rfs.Epoch, error) {
	olds := map[peer.SlotRef]rfs.TargetID{}
	for _, x := range up {
		sl := &m.Pool(x.Pool).Slots[x.Slot]
		if i := sl.IncomingIndex(r.t.ID); i >= 0 {
			ref := peer.SlotRef{Pool: x.Pool, Slot: x.Slot}
			olds[ref] = sl.Members[i]
			r.deferWrites(ref, 1)
		}
	}
	epoch, err := r.opts.Meta.SlotsSynced(r.host.Ctx, r.t.ID, up)
	done := time.Now()
	if err == nil {
		r.host.RefreshMap(r.host.Ctx, epoch)
	} else if r.host.Ctx.Err() == nil {
		r.host.Log.Debug("synced slots not reported", "target", r.t.Name, "err", err)
	}
	for ref, old := range olds {
		r.host.Go(func() {
			defer r.deferWrites(ref, -1)
			if err == nil && r.hasMap(old, epoch) {
				return
			}
			pause.For(r.host.Ctx, time.Until(done.Add(r.opts.Lease()/2)))
		})
	}
	return epoch, err
}

// hasMap reports whether a target uses a map of epoch e or later, or is down.
func (r *Resync) hasMap(t rfs.TargetID, e rfs.Epoch) bool {
	m := r.host.Map()
	if m.Epoch >= e && !m.IsUp(t) {
		return true
	}
	rep, err := r.host.Call(r.host.Ctx, m, t, wire.OpTargetStat, wire.AppendCommon(nil, &wire.Common{Target: t, Epoch: m.Epoch}), nil, nil)
	if err != nil {
		return false
	}
	st, err := wire.DecodeTargetStat(rep.Header)
	return err == nil && st.MapEpoch >= e
}

// deferWrites adds n to the slot's count of running takeovers. The target refuses writes to the slot while the count
// is positive.
func (r *Resync) deferWrites(ref peer.SlotRef, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.takeovers[ref] += n; r.takeovers[ref] == 0 {
		delete(r.takeovers, ref)
	}
}

// TakesOver reports whether the target is a member of the slot that must not take writes yet.
func (r *Resync) TakesOver(sl peer.Slot) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.takeovers) > 0 && r.takeovers[sl.Ref()] > 0 && sl.Index(r.t.ID) >= 0
}
