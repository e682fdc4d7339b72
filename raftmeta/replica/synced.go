package replica

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// A target that was away, or that takes positions over, reports its slots in sync as it is done with them, and each
// report changes the map for all clients and targets. So the leader collects the reports of all targets for up to 0.5
// s, and proposes them as one command.

const (
	// The leader collects reports for syncedPause for each slot of the cluster, and at most for maxSyncedPause.
	syncedPause    = 100 * time.Microsecond
	maxSyncedPause = 500 * time.Millisecond
	// maxSynced is how many slots are enough for one command.
	maxSynced = 2000
)

// syncedReports has the reports for the next command.
type syncedReports struct {
	mu   sync.Mutex
	next *syncedBatch // nil: no report waits
	free time.Time    // when the next command may follow the last one
}

type syncedBatch struct {
	at      time.Time // when the command is to go
	reports []*metapb.SlotSynced
	slots   int
	full    chan struct{} // has a value once there are enough slots for the command
	done    chan struct{} // closed when there is an answer
	answer  *metapb.Response
}

// slotSynced has a target's report applied, maybe with those of others. Nobody waits for it: members and incoming
// members serve their positions as before until they have the new map.
func (l *lead) slotSynced(ctx context.Context, op *metapb.SlotSynced) *metapb.Response {
	b, first := l.synced.add(op)
	if first {
		l.proposeSynced(l.r.st.Map(), b)
	}
	if !l.await(ctx, func() (<-chan struct{}, bool) { return b.done, isClosed(b.done) }) {
		return l.pendingOrCancelled(ctx)
	}
	return proto.CloneOf(b.answer)
}

// add adds a report to the next command. The caller with the first report proposes the command.
func (s *syncedReports) add(op *metapb.SlotSynced) (b *syncedBatch, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first = s.next == nil; first {
		s.next = &syncedBatch{full: make(chan struct{}, 1), done: make(chan struct{}), at: s.free}
	}
	b = s.next
	b.reports = append(b.reports, op)
	if b.slots += len(op.GetSlots()); b.slots >= maxSynced {
		pause.Signal(b.full)
	}
	return b, first
}

// proposeSynced proposes the command when its time has come, or when it is full.
func (l *lead) proposeSynced(m *placement.Map, b *syncedBatch) {
	select {
	case <-time.After(time.Until(b.at)):
	case <-b.full:
	case <-l.done:
	}
	slots := 0
	for i := range m.Pools {
		slots += len(m.Pools[i].Slots)
	}
	s := &l.synced
	s.mu.Lock()
	s.next, s.free = nil, time.Now().Add(min(syncedPause*time.Duration(slots), maxSyncedPause))
	s.mu.Unlock()
	op := &metapb.TargetsSynced{Reports: b.reports}
	b.answer = l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_TargetsSynced{TargetsSynced: op}})
	close(b.done)
}
