package keeper

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Reach finds targets that clients cannot reach although their heartbeats arrive: a daemon may advertise a wrong
// address, or a firewall may block it. Each write to the target's slots would wait for ever. Clients report targets
// that do not answer. The leader declares such a target down if its slots can be written without it, and if
//
//	the leader cannot reach it either, at the address that clients use, before a
//	heartbeat and after it (a daemon that was restarted sends none between),
//	or enough clients report it for some time: all, or three hosts. A client that
//	misses most nodes has trouble of its own, and does not count. Nor do reports
//	about an overloaded target: the others would have to take its load.
//
// The target may register again once the leader can reach it. If the leader could reach it all along, it must wait for
// barLasts, and until clients reach it (misses.go). A new leader starts with no reports.
type Reach struct {
	*term
	targets *Targets
	queues  Queues
	misses  misses

	mu      sync.Mutex
	reports map[rfs.TargetID]map[rfs.SessionID]unheard
	trying  map[rfs.TargetID]bool
	barred  map[rfs.TargetID]bar
	failed  map[rfs.TargetID]string // why targets failed, as their daemons say
}

// unheard records when a session first and last reported a target as unreachable.
type unheard struct{ first, last time.Time }

// A bar keeps a target down.
type bar struct {
	why   string
	node  rfs.NodeID // where the target was tried
	until time.Time  // the target stays down until then, and until the leader reaches it
	tried time.Time
}

const (
	reportAfter = 10 * time.Second // a session's reports count once they span this long
	reportLasts = 30 * time.Second
	barLasts    = time.Minute
	probeTime   = 10 * time.Second // as long as a client waits
	probeEvery  = time.Second
)

func newReach(t *term, targets *Targets) *Reach {
	return &Reach{
		term: t, targets: targets, reports: map[rfs.TargetID]map[rfs.SessionID]unheard{},
		trying: map[rfs.TargetID]bool{}, barred: map[rfs.TargetID]bar{}, failed: map[rfs.TargetID]string{},
	}
}

// Reported handles a client's report that a target does not answer. The target is declared down at once if its
// heartbeats, too, have been missing for half a lease.
func (r *Reach) Reported(ctx context.Context, op *metapb.ReportTarget, by rfs.SessionID) {
	switch id := attr.UUIDFrom(op.GetTarget()); {
	case !r.State.Map().IsUp(id):
	case time.Since(r.targets.lastSeen(id)) > r.TargetLease/2:
		r.targets.Down(ctx, "reported and silent: "+op.GetDetail(), id)
	default:
		r.tryTarget(r.ctx, id, by) // not ctx: probing takes longer than the client waits
	}
}

// report notes that a session got no answer from a target, and reports whether enough sessions did. The lock is held.
func (r *Reach) report(m *placement.Map, id rfs.TargetID, by rfs.SessionID, names map[rfs.SessionID]string, now time.Time) (enough bool) {
	if r.queues.wasOverloaded(id, now) {
		return false
	}
	if r.reports[id] == nil {
		r.reports[id] = map[rfs.SessionID]unheard{}
	}
	x := r.reports[id][by]
	if now.Sub(x.last) > reportLasts {
		x.first = now
	}
	x.last = now
	r.reports[id][by] = x
	missed := map[rfs.SessionID]map[rfs.NodeID]bool{}
	for t, says := range r.reports {
		for s, at := range says {
			if n := m.NodeOf(t); n == nil || now.Sub(at.last) > reportLasts {
				delete(says, s)
			} else if missed[s] == nil {
				missed[s] = map[rfs.NodeID]bool{n.ID: true}
			} else {
				missed[s][n.ID] = true
			}
		}
	}
	var lasting []rfs.SessionID
	for s, at := range r.reports[id] {
		if at.last.Sub(at.first) >= reportAfter && 2*len(missed[s]) <= storageNodes(m) {
			lasting = append(lasting, s)
		}
	}
	_, enough = hostsOf(lasting, names)
	return enough
}

func storageNodes(m *placement.Map) int {
	nodes := map[rfs.NodeID]bool{}
	for i := range m.Targets {
		nodes[m.Targets[i].Node] = true
	}
	return len(nodes)
}

// tryTarget handles a client's report of a target whose heartbeats arrive.
func (r *Reach) tryTarget(ctx context.Context, id rfs.TargetID, by rfs.SessionID) {
	m, names := r.State.Map(), r.State.SessionNames()
	r.mu.Lock()
	enough := by != 0 && r.report(m, id, by, names, time.Now())
	busy := r.trying[id]
	r.trying[id] = true
	r.mu.Unlock()
	if busy {
		return
	}
	err := r.probe(ctx, m, id)
	if err != nil && r.awaitHeartbeat(ctx, id) {
		m = r.State.Map() // the heartbeat may come from a new place
		err = r.probe(ctx, m, id)
	} else {
		err = nil // without heartbeats, the target's lease decides
	}
	x := bar{tried: time.Now()}
	if t := m.Target(id); t != nil {
		x.node = t.Node
	}
	switch {
	case err != nil:
		x.why = fmt.Sprintf("neither clients nor the metadata service reach it: %v: correct node.advertise, or open the firewall", err)
	case enough:
		x.why, x.until = "clients get no answer from it, though the metadata service does: look for a firewall or a broken link", x.tried.Add(barLasts)
	}
	isSpare := func(m *placement.Map) bool { return writableWithout(m, id) }
	spared := x.why != "" && isSpare(r.State.Map()) // others may have gone down meanwhile
	if spared {
		r.mu.Lock()
		r.barred[id] = x
		r.mu.Unlock()
	}
	stays := spared && !r.targets.oust(ctx, x.why, isSpare, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if delete(r.trying, id); stays {
		delete(r.barred, id)
	}
}

// writableWithout reports whether the target's slots can be written without it, by members or spares.
func writableWithout(m *placement.Map, id rfs.TargetID) bool {
	next, err := placement.SetTargetState(m, placement.Down, id)
	return err == nil && writable(placement.Relieve(next), id)
}

// writable reports whether all slots of the targets can be written.
func writable(m *placement.Map, ids ...rfs.TargetID) bool {
	for i := range m.Pools {
		p := &m.Pools[i]
		for j := range p.Slots {
			if slices.ContainsFunc(ids, p.Slots[j].Names) && !m.CanWrite(p, &p.Slots[j]) {
				return false
			}
		}
	}
	return true
}

// awaitHeartbeat waits for the next heartbeat of each target, and reports whether all have come.
func (r *Reach) awaitHeartbeat(ctx context.Context, ids ...rfs.TargetID) bool {
	for begin := time.Now(); time.Since(begin) < r.TargetLease && ctx.Err() == nil; {
		pause.For(ctx, max(r.TargetLease/20, time.Millisecond))
		if !slices.ContainsFunc(ids, func(id rfs.TargetID) bool { return !r.targets.lastSeen(id).After(begin) }) {
			return true
		}
	}
	return false
}

// probe asks a target for its state, at the address that clients on other hosts use.
func (r *Reach) probe(ctx context.Context, m *placement.Map, id rfs.TargetID) error {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	conn, err := r.dialFromAfar(ctx, m, id)
	if err != nil {
		return err
	}
	defer conn.Close()
	n := m.NodeOf(id)
	rep, err := conn.Call(ctx, wire.OpTargetStat, wire.AppendCommon(nil, &wire.Common{Target: id}), nil, nil)
	if err != nil {
		return fmt.Errorf("%s: %w", n.Addr.Address, err)
	}
	if rep.Status == wire.StatusNotFound || rep.Status == wire.StatusUnknownOp {
		return fmt.Errorf("%s: another daemon answers there", n.Addr.Address)
	}
	return nil
}

// Barred returns why a target must not register on a node yet, or "".
func (r *Reach) Barred(ctx context.Context, id rfs.TargetID, on rfs.NodeID) string {
	r.mu.Lock()
	if r.barred[id].node != on { // its disk has moved, and the map has only the old address
		delete(r.barred, id)
	}
	x, ok := r.barred[id]
	now := time.Now()
	wait := now.Before(x.until) || now.Sub(x.tried) < probeEvery
	if !ok { // any reports were caused by the target being down
		delete(r.reports, id)
	} else if !wait {
		x.tried = now
		r.barred[id] = x
	}
	r.mu.Unlock()
	if !ok || wait {
		return x.why
	}
	if m := r.State.Map(); !x.until.IsZero() && r.missers(m, on, id) != nil || r.probe(ctx, m, id) != nil {
		return x.why
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.barred, id)
	delete(r.reports, id)
	return ""
}

// noteFailures notes why targets failed, as their daemon says, and forgets the reasons of targets that work again.
func (r *Reach) noteFailures(h *metapb.Heartbeat) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range h.GetTargets() {
		if id := attr.UUIDFrom(t.GetTarget()); t.GetFailed() {
			r.failed[id] = t.GetDetail()
			delete(r.barred, id) // the daemon's reason takes precedence
		} else {
			delete(r.failed, id)
		}
	}
}

// whyDown returns why a target is down, or "" if the leader does not know.
func (r *Reach) whyDown(id rfs.TargetID) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cmp.Or(r.barred[id].why, r.failed[id])
}
