package heal

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/chunkstore"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/transport"
	"rfs/transport/wire"
)

// noMemory has the buffers for empty lists.
type noMemory struct{ transport.Buf }

func (m noMemory) Get(context.Context, int) (transport.Buf, error) { return m, nil }
func (noMemory) Bytes() []byte                                     { return nil }
func (noMemory) Release()                                          {}

// A round that waits behind the whole comparisons of other slots starts its sets only when it has its turn, and
// outlasts a member's restart.
func TestSetsStartAtTheirTurn(t *testing.T) { synctest.Test(t, testSetsStartAtTheirTurn) }

func testSetsStartAtTheirTurn(t *testing.T) {
	ids := []rfs.TargetID{{1}, {2}}
	var m atomic.Pointer[placement.Map]
	setEpoch := func(e rfs.Epoch) {
		m.Store(&placement.Map{
			Epoch: e, Version: placement.Version8,
			Targets: []placement.Target{{ID: ids[0], State: placement.Up}, {ID: ids[1], State: placement.Up}},
			Pools:   []placement.Pool{{Scheme: placement.Scheme{K: 1, M: 1}, Slots: []placement.Slot{{Epoch: e, Members: ids}}}},
		})
	}
	var steps [peer.StepRemind]atomic.Int32
	send := func(_ context.Context, _ *placement.Map, _ rfs.TargetID, op wire.Op, hdr []byte, _, _ transport.Buf) (transport.Reply, error) {
		c, err := wire.DecodeCommon(hdr)
		switch {
		case c.Epoch != m.Load().Epoch:
			return transport.Reply{}, rfs.ErrStaleEpoch
		case op == wire.OpList:
			return transport.Reply{Header: wire.AppendListReply(nil, &wire.ListReply{})}, err
		}
		steps[c.Flags].Add(1)
		return transport.Reply{Header: peer.AppendPositions(peer.AppendPositions(nil, chunkstore.Position{Run: 1}))}, err
	}
	a := agreer{
		host: &chore.Host{Map: m.Load, Memory: noMemory{}, Send: send}, t: &chore.Target{ID: ids[1]},
		changed: newLane(1), whole: newLane(1),
	}
	setEpoch(1)
	sl, _ := peer.Find(m.Load(), 0, 0)
	a.whole.turn <- struct{}{}
	done := make(chan error)
	go func() { done <- a.lead(t.Context(), sl) }()
	if synctest.Wait(); steps[peer.StepTrack].Load() > 0 {
		t.Error("sets were started before the slot's turn")
	}
	setEpoch(2)
	<-a.whole.turn
	if err := <-done; err != nil || steps[peer.StepTrack].Load() != 2 || steps[peer.StepClear].Load() != 2 {
		t.Errorf("%d sets were started and %d cleared: %v", steps[peer.StepTrack].Load(), steps[peer.StepClear].Load(), err)
	}
}
