package peering

import (
	"context"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
)

// CountSnapshots adds to a CreateSnapshot how many the directory's owner has in the other groups, if the policy bounds
// that. It leaves out groups that do not answer, so that these stop nobody else's snapshots.
func (p *Peers) CountSnapshots(ctx context.Context, cmd *metapb.Command) {
	op := cmd.GetSubtree().GetCreateSnapshot()
	if op == nil {
		return
	}
	op.Elsewhere = 0
	if p.State.Version() < withSnapshotCounts || p.State.Policies().Of(rfs.RootInode).GetUserSnapshots() == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTime/2)
	defer cancel()
	q := &grouppb.Query{Op: &grouppb.Query_SnapshotsOf{SnapshotsOf: p.view.OwnerOf(rfs.InodeID(cmd.GetSubtree().GetDir()))}}
	var sum atomic.Uint32
	_ = parallel.Each(p.presentOthers(), route.MaxGroups, func(group uint32) error {
		if count := new(grouppb.Count); p.ask(ctx, group, q, count) == nil {
			sum.Add(count.GetN())
		}
		return nil
	})
	op.Elsewhere = sum.Load()
}

// presentOthers returns the other groups that may have directories, without those that have not reported lately.
func (p *Peers) presentOthers() (groups []uint32) {
	var absent []uint32
	table := p.groups.Table()
	if p.follower == nil {
		table, absent = p.view.Table(), p.absentGroups()
	} else if groups = []uint32{0}; p.follower.absent.Load() != nil {
		absent = *p.follower.absent.Load()
	}
	for _, g := range table.GetGroups() {
		if n := g.GetNumber(); n != p.Number && g.GetState() < grouppb.Group_CLOSED && !slices.Contains(absent, n) {
			groups = append(groups, n)
		}
	}
	return groups
}
