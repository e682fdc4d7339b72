package keeper

import (
	"context"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Writers skip a target that is down, so it must not serve a reader that still has the old map. A silent target has
// fenced itself by then. One whose heartbeats arrive is ousted: the replies already call it down, which renews no
// lease, and it may not register. The map follows when its last lease has run out.

// An ouster is a call of oust that is under way.
type ouster struct {
	ids []rfs.TargetID
	why string
}

// oust fences targets that send heartbeats. It then declares them down if the map still allows that, and reports
// whether it did.
func (ts *Targets) oust(ctx context.Context, why string, allows func(*placement.Map) bool, ids ...rfs.TargetID) bool {
	x, fenced := &ouster{ids, why}, time.Time{}
	ts.mu.Lock()
	ts.ousters = append(ts.ousters, x)
	for _, id := range ids {
		if end := ts.pulses[id].seen.Add(ts.TargetLease / 2); end.After(fenced) {
			fenced = end
		}
	}
	ts.mu.Unlock()
	defer func() {
		ts.mu.Lock()
		defer ts.mu.Unlock()
		ts.ousters = slices.DeleteFunc(ts.ousters, func(y *ouster) bool { return y == x })
	}()
	if !pause.For(ctx, time.Until(fenced)) || !allows(ts.State.Map()) {
		return false
	}
	ts.Down(ctx, why, ids...)
	return true
}

// whyOusted returns why a target is being ousted, or "".
func (ts *Targets) whyOusted(id rfs.TargetID) string {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, x := range ts.ousters {
		if slices.Contains(x.ids, id) {
			return x.why
		}
	}
	return ""
}

// Reply returns the answer to a heartbeat. Keeper.Heartbeat must have seen it, so that oust knows of its lease.
func (ts *Targets) Reply(h *metapb.Heartbeat) *metapb.HeartbeatReply {
	var ousted [][]byte
	for _, t := range h.GetTargets() { // before the map is read, since an ouster ends after its change of the map
		if ts.whyOusted(attr.UUIDFrom(t.GetTarget())) != "" {
			ousted = append(ousted, t.GetTarget())
		}
	}
	rep := ts.State.HeartbeatReply(h, ts.TargetLease)
	rep.Down = append(rep.Down, ousted...)
	return rep
}
