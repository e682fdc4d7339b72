package peering

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// lostRounds is for how many rounds a group must not have reported to this leader before it can be removed as lost. An
// election is shorter.
const lostRounds = 24

// CheckLost refuses a command that removes a group as lost while that group reports. The administrator's own node may be
// the only one that cannot reach it. The answer is "pending" until the group has been silent for lostRounds.
func (p *Peers) CheckLost(ctx context.Context, wrapped *metapb.GroupCommand) *metapb.Response {
	cmd := new(grouppb.Command)
	if proto.Unmarshal(wrapped.GetOp(), cmd) != nil || cmd.GetRemoveLost() == 0 {
		return nil
	}
	last := p.directory.all()[cmd.GetRemoveLost()].at
	if min(time.Since(last), time.Since(p.began)) >= lostRounds*p.Round {
		return nil
	}
	if pause.For(ctx, callTime/2); p.directory.all()[cmd.GetRemoveLost()].at.After(last) {
		return metapb.Refuse(wire.StatusInvalid, "it is not lost, since it reports to group 0: check the network between this node and its hosts")
	}
	return &metapb.Response{Pending: true}
}

var errRemoved = errors.New("this metadata group has been removed")

func isRemoved(g *grouppb.Group) bool { return g.GetState() == grouppb.Group_REMOVED }

// forgetRemoved has a further group drop what it keeps for the removed groups of a table, if that table is new to it.
func (f *follower) forgetRemoved(table *grouppb.Table) error {
	if table == f.table || !slices.ContainsFunc(table.GetGroups(), isRemoved) {
		return nil
	}
	groups, err := f.view.Awaited()
	for _, number := range groups {
		if err == nil && isRemoved(table.Find(number)) {
			err = f.apply(&grouppb.Command{Op: &grouppb.Command_RemoveLost{RemoveLost: number}})
		}
	}
	return err
}
