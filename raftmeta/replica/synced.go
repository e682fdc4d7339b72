package replica

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// A target that was away, or that takes positions over, reports its slots in sync as it is done with them, and each report
// changes the map for all clients and targets. So the leader gathers the reports of all targets for a moment, and proposes them as one command.

const (
	// The leader gathers reports for gatherTime for each slot of the cluster, and at most for maxGatherTime.
	gatherTime    = 100 * time.Microsecond
	maxGatherTime = 500 * time.Millisecond
	// maxGathered is how many slots are enough for one command.
	maxGathered = 2000
)

// gatherer gathers the reports for the next command.
type gatherer struct {
	mu   sync.Mutex
	next *gathering // nil: no report waits
	free time.Time  // when the next command may follow the last one
}

type gathering struct {
	at      time.Time // when the command is to go
	reports []*metapb.SlotSynced
	slots   int
	full    chan struct{} // has a value once there are enough slots for the command
	done    chan struct{} // closed when there is an answer
	answer  *metapb.Response
}

// slotSynced has a target's report applied, maybe with those of others. Nobody waits for it: members and incoming members
// serve their positions as before until they have the new map.
func (l *lead) slotSynced(ctx context.Context, op *metapb.SlotSynced) *metapb.Response {
	g, first := l.gather(op)
	if first {
		l.proposeSynced(l.r.st.Map(), g)
	}
	if !l.await(ctx, func() <-chan struct{} {
		if isClosed(g.done) {
			return nil
		}
		return g.done
	}) {
		return l.pendingOrCancelled(ctx)
	}
	return proto.CloneOf(g.answer)
}

// gather adds a report to the next command. The caller with the first report proposes the command.
func (l *lead) gather(op *metapb.SlotSynced) (g *gathering, first bool) {
	s := &l.synced
	s.mu.Lock()
	defer s.mu.Unlock()
	if first = s.next == nil; first {
		s.next = &gathering{full: make(chan struct{}, 1), done: make(chan struct{}), at: s.free}
	}
	g = s.next
	g.reports = append(g.reports, op)
	if g.slots += len(op.GetSlots()); g.slots >= maxGathered {
		select {
		case g.full <- struct{}{}:
		default:
		}
	}
	return g, first
}

// proposeSynced proposes the command when its time has come, or when it is full.
func (l *lead) proposeSynced(m *placement.Map, g *gathering) {
	timer := time.NewTimer(time.Until(g.at))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-g.full:
	case <-l.done:
	}
	slots := 0
	for i := range m.Pools {
		slots += len(m.Pools[i].Slots)
	}
	s := &l.synced
	s.mu.Lock()
	s.next, s.free = nil, time.Now().Add(min(gatherTime*time.Duration(slots), maxGatherTime))
	s.mu.Unlock()
	op := &metapb.TargetsSynced{Reports: g.reports}
	g.answer = l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_TargetsSynced{TargetsSynced: op}})
	close(g.done)
}
