package group

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A replica gets a snapshot of the state as all its keys and values, in chunks. Each chunk is the payload of an
// OpSnapshot request:
//
//	key length 2 | value length 4 | key (without its half) | value ...
//
// The keys are sorted. The receiver makes tables of them, which Pebble adds to the spare half of the key space as they
// are, bypassing its write-ahead log and its memory (receive.go). The leader does not build the tables, because it has
// the least time to spare, and so that all releases send the same chunks.
//
//	1 empty the spare half, and store a receipt for no chunks     synced
//	2 write a table, and add it to the store                      synced
//	3 store a receipt for its chunks, and go on with step 2       synced
//	4 when Raft accepts the message in the last chunk: make the   one synced batch
//	  half the state, empty the other, and begin the log anew
//
// A crash before step 4 leaves the old state as it was. The sender keeps its view and tries again (transfer.go). The
// receiver answers a chunk that is out of turn with StatusStale, and the number that it wants in Response.Offset. If
// the crash came between steps 2 and 3, the same keys get the same values again. Receivers before cluster version 8
// answer StatusBadRequest instead, and the transfer begins again, as it does under a new leader.

// takeSnapshot implements raft.Storage.Snapshot: it opens a view of the applied state for the message that Raft is
// about to send.
func (g *Group) takeSnapshot() (*raftpb.Snapshot, error) {
	v, of, err := g.takeOffer()
	if err != nil {
		return nil, err
	}
	if same := g.snapshots[of.GetIndex()]; same != nil {
		same.Close()
	}
	g.snapshots[of.GetIndex()] = v
	return &raftpb.Snapshot{Metadata: of}, nil
}

// closeSnapshots closes the views that no message of this turn used.
func (g *Group) closeSnapshots() {
	for i, s := range g.snapshots {
		s.Close()
		delete(g.snapshots, i)
	}
}

// sendSnapshot sends the state for message m in the background, and reports the result to Raft.
func (g *Group) sendSnapshot(p *peer, m *raftpb.Message) {
	index := m.GetSnapshot().GetMetadata().GetIndex()
	v := g.snapshots[index]
	delete(g.snapshots, index)
	if v == nil { // another message of this turn has used it
		if index != g.applied.Index || g.pipe.runs > 0 {
			g.wg.Go(func() { g.post(func() { g.raft.ReportSnapshot(p.id, raft.SnapshotFailure) }) })
			return
		}
		v = g.machine.View()
	}
	g.startTransfer(p, v, m)
}

// stepSnapshot hands Raft the message of a complete snapshot, in the loop. Afterwards another snapshot may begin.
func (g *Group) stepSnapshot(m *raftpb.Message) error {
	defer g.incoming.abandon()
	if g.raft == nil || !g.drain() { // no earlier entry may be applied to the snapshot's state or members
		return errors.Join(errors.New("the replica stops"), g.err)
	}
	g.offer.close()
	g.step(m)
	g.turn()
	return g.err
}

// install switches the state to the half that holds the received snapshot, as part of the batch b.
func (g *Group) install(b *pebble.Batch, s *raftpb.Snapshot) error {
	in := &g.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	index := s.GetMetadata().GetIndex()
	if !in.complete || in.index != index {
		return fmt.Errorf("raft took a snapshot of index %d that was not received", index)
	}
	old := g.applied.Half
	return errors.Join(
		b.Set([]byte{lHalf}, []byte{otherHalf(old)}, nil),
		b.Delete(receiptKey(otherHalf(old)), nil),
		b.DeleteRange([]byte{old}, []byte{old + 1}, nil),
		g.rlog.restart(b, index, s.GetMetadata().GetTerm()),
	)
}

// installed loads the state from the half that was received.
func (g *Group) installed() error {
	if err := g.machine.Open(otherHalf(g.applied.Half)); err != nil {
		return err
	}
	g.applied = *g.noteApplied()
	g.log.Info("snapshot installed", "replica", g.ID(), "index", g.applied.Index)
	g.updatePeers()
	return nil
}
