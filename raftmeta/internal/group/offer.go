package group

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// An offer is a view of the state that waits for Raft's next request for a snapshot. The loop can open a view only
// while the pipeline is empty, which under load it never is. So it refuses the first request, lets the pipeline run
// empty, and keeps a view. Raft asks again with the next append or heartbeat.
type offer struct {
	wanted bool
	view   View // nil: there is no offer
	of     *raftpb.SnapshotMetadata
	ticks  int // its age
}

// makeOffer opens a view. The pipeline is empty.
func (g *Group) makeOffer() {
	g.offer.close()
	g.offer = offer{view: g.machine.View(), of: &raftpb.SnapshotMetadata{
		ConfState: g.machine.ConfState(), Index: new(g.applied.Index), Term: new(g.applied.Term),
	}}
}

// takeOffer returns a view from which the log goes on, and its position. The caller closes the view.
func (g *Group) takeOffer() (View, *raftpb.SnapshotMetadata, error) {
	if g.pipe.runs == 0 {
		g.makeOffer()
	}
	o := g.offer
	if o.view == nil || o.of.GetIndex() < g.rlog.base {
		g.offer.wanted = true
		return nil, nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	g.offer = offer{}
	return o.view, o.of, nil
}

// tick closes a view for which Raft has not come back.
func (o *offer) tick() {
	if o.ticks++; o.ticks > electionTicks {
		o.close()
	}
}

func (o *offer) close() {
	if o.view != nil {
		o.view.Close()
		o.view = nil
	}
}
