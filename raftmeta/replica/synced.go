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

// A target that was away, or that takes over positions, reports slots as it finishes syncing them. Each report changes
// the map for all clients and targets. So the leader collects the reports of all targets for up to 0.5 s, and proposes
// them as one command.

const (
	// The leader collects reports for syncedPause times the cluster's number of slots, up to maxSyncedPause.
	syncedPause    = 100 * time.Microsecond
	maxSyncedPause = 500 * time.Millisecond
	// maxSynced is the number of reported slots at which the command is proposed without further delay.
	maxSynced = 2000
)

// syncedReports has the reports for the next command.
type syncedReports struct {
	mu   sync.Mutex
	next *syncedBatch // nil: no report waits
	free time.Time    // earliest time for the next command
}

type syncedBatch struct {
	at      time.Time // when to propose the command
	reports []*metapb.SlotSynced
	slots   int
	full    chan struct{} // signaled once maxSynced is reached
	done    chan struct{} // closed when there is an answer
	answer  *metapb.Response
}

// slotSynced applies a target's report, possibly batched with others. The delay blocks no I/O: members and incoming
// members serve their positions as before until they get the new map.
func (l *lead) slotSynced(ctx context.Context, op *metapb.SlotSynced) *metapb.Response {
	b, first := l.synced.add(op)
	if first {
		l.proposeSynced(l.r.st.Map(), b)
	}
	if !l.await(ctx, func() (<-chan struct{}, bool) { return b.done, pause.IsOver(b.done) }) {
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
