package keeper

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/linkprobe"
	"rfs/placement"
)

// Writers need not wait a whole lease for a daemon that was killed. When its heartbeat is overdue, the leader dials
// it. If the host refuses the connection, no process there can still be serving, so the leader declares the daemon's
// targets down at once. With any other result the targets keep their lease.
//
// The targets also keep their leases if declaring them all down would leave some slot unwritable: the daemons of a
// whole cluster may be starting.

// downDead is a pass that dials the daemons whose heartbeats are overdue.
func (ts *Targets) downDead() rest {
	m := ts.State.Map()
	next := rest{least: ts.TargetLease / 24}
	nodes := slices.SortedFunc(maps.Keys(ts.overdue(m)), func(a, b rfs.NodeID) int { return bytes.Compare(a[:], b[:]) })
	if len(nodes) == 0 {
		return next
	}
	ctx, cancel := context.WithTimeout(ts.ctx, ts.TargetLease/8)
	defer cancel()
	refused := make([]bool, len(nodes))
	_ = parallel.For(len(nodes), len(nodes), func(i int) error {
		refused[i] = ts.refuses(ctx, m.Node(nodes[i]).Addr)
		return nil
	})
	m = ts.State.Map()
	var dead []rfs.TargetID
	for i, still := 0, ts.overdue(m); i < len(nodes); i++ {
		if refused[i] {
			dead = append(dead, still[nodes[i]]...)
		}
	}
	if len(dead) > 0 && membersSuffice(m, dead) {
		ts.Down(ts.ctx, "silent, and nothing listens at its address", dead...)
	}
	return next
}

// overdue returns the targets that are up, and have missed a heartbeat, by node. Daemons send six heartbeats per
// lease, and contact a new leader sooner than that.
func (ts *Targets) overdue(m *placement.Map) map[rfs.NodeID][]rfs.TargetID {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	late, now := map[rfs.NodeID][]rfs.TargetID{}, time.Now()
	for i := range m.Targets {
		t := &m.Targets[i]
		p, known := ts.pulses[t.ID]
		after := ts.TargetLease / 4
		if p.Capacity == 0 {
			after /= 2
		}
		if known && now.Sub(p.seen) >= after && m.IsUp(t.ID) && m.NodeOf(t.ID) != nil {
			late[t.Node] = append(late[t.Node], t.ID)
		}
	}
	return late
}

// refuses reports whether a connection to the address fails with ECONNREFUSED.
func (ts *Targets) refuses(ctx context.Context, at placement.Addr) bool {
	return errors.Is(linkprobe.Knock(ctx, ts.Transport, linkprobe.FromAfar(at)), syscall.ECONNREFUSED)
}

// membersSuffice reports whether the slots of some targets can still be written by their other members.
func membersSuffice(m *placement.Map, ids []rfs.TargetID) bool {
	next, err := placement.SetTargetState(m, placement.Down, ids...)
	return err == nil && writable(next, ids...)
}
