package replica

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
)

// This file connects a leader to package peering, which deals with the cluster's other Raft groups.

// serves reports whether the group may answer clients. It waits for that up to pendingAfter.
func (l *lead) serves(ctx context.Context) bool {
	if l.peers.Serves() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, pendingAfter)
	defer cancel()
	return l.peers.AwaitServing(ctx)
}

// prepareForGroups does what a command needs from other groups before it is proposed. It returns nil, or its answer.
func (l *lead) prepareForGroups(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	cmd.Arrived = 0
	l.peers.CountSnapshots(ctx, cmd)
	if op := cmd.GetGroup(); op != nil && l.r.opts.number == 0 {
		return l.peers.CheckLost(ctx, op)
	}
	if l.r.opts.number == 0 {
		return l.peers.Place(ctx, cmd)
	}
	if op := cmd.GetOpenSession(); op != nil {
		return l.peers.CheckJoin(ctx, op.GetJoins(), cmd.GetNonce())
	}
	if cmd.GetSetLayout() != nil || len(l.r.st.Map().Pools) == 0 { // the client may know of a new pool
		l.catchUp(ctx)
	}
	return l.peers.Place(ctx, cmd)
}

// catchUp waits until a further group has all that the first one has decided. It reports false on a timeout.
func (l *lead) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pendingAfter)
	defer cancel()
	l.peers.CatchUp(ctx)
	return ctx.Err() == nil
}

// afterIntents repeats a command until it waits for no other group. On a timeout the answer is "pending".
func (l *lead) afterIntents(ctx context.Context, execute func() *metapb.Response) *metapb.Response {
	for {
		rep := execute()
		if rep.GetAwaits() == 0 {
			return rep
		}
		done := l.peers.Finished(rep.GetAwaits())
		if !l.await(ctx, func() (<-chan struct{}, bool) { return done, pause.IsOver(done) }) {
			return l.pending()
		}
	}
}

// afterRemoval waits while a Getattr names a stub that is half removed. It reports false on a timeout.
func (l *lead) afterRemoval(ctx context.Context, op *metapb.Getattr) bool {
	id := groupstate.Of(l.r.st).Removing(rfs.InodeID(op.GetInode()))
	if id == 0 {
		return true
	}
	done := l.peers.Finished(id)
	return l.await(ctx, func() (<-chan struct{}, bool) { return done, pause.IsOver(done) })
}

// awaitHeirs holds the answer to a command back until the directories in other groups have the settings that it has
// changed. A group that takes longer than pendingAfter gets them later.
func (l *lead) awaitHeirs(ctx context.Context, cmd *metapb.Command, rep *metapb.Response) {
	sub := cmd.GetSubtree()
	if (sub.GetSetTrash() != nil || sub.GetSetPolicy() != nil || sub.GetOpenStream() != nil || cmd.GetAgeRule() != nil || cmd.GetEndJob() != nil ||
		cmd.GetRename() != nil && len(rep.GetEntries()) > 0 || inherits(cmd.GetGroup())) && groupstate.Of(l.r.st).Standing().Several {
		l.await(ctx, l.peers.Bequeathed)
	}
}

// inherits reports whether a command changes tops, which may have borders below them.
func inherits(wrapped *metapb.GroupCommand) bool {
	if wrapped == nil {
		return false
	}
	cmd := new(grouppb.Command)
	return proto.Unmarshal(wrapped.GetOp(), cmd) == nil && cmd.GetInherit() != nil
}

// Silent implements peering.Leader.
func (l *lead) Silent() []uint32 {
	return slices.DeleteFunc(l.leases.lapsed(time.Now()), func(id uint32) bool {
		var owes bool
		l.grants.step(func(core *grant.Leader) { owes, _ = core.Owes(rfs.SessionID(id)) })
		return !owes
	})
}

// Expire implements peering.Leader.
func (l *lead) Expire(ids []uint32) { l.leases.stopRenewing(ids) }

// WasSilent implements peering.Leader.
func (l *lead) WasSilent(id uint32) bool { return l.expired.has(id) && !l.r.evictions.has(id) }

// RecallRoom implements peering.Leader.
func (l *lead) RecallRoom(ctx context.Context, account rfs.InodeID) {
	defer l.bars.recall(attr.SpareBytes(account))()
	recall := func(object rfs.InodeID) (<-chan struct{}, bool) {
		change := l.opens.on(object)
		held, at := l.r.st.Reservations(object)
		l.grants.recall(grant.Scope{Kind: grant.Names}, object, held, at)
		letAnswer(ctx, held)
		return change, len(held) == 0
	}
	objects := [...]rfs.InodeID{attr.SpareBytes(account), attr.ReservedFiles(account)}
	for _, object := range objects {
		recall(object)
	}
	l.askReservers(ctx, 0, account)
	for _, object := range objects {
		l.await(ctx, func() (<-chan struct{}, bool) { return recall(object) })
	}
}

// Entries implements peering.Leader.
func (l *lead) Entries() uint64 { return l.r.applies.entries.Load() }

// Crowded implements peering.Leader.
func (l *lead) Crowded() bool { return l.r.group.Disk().Crowded() != nil }
