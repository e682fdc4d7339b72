package replica

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// ServeRPC implements transport.Handler.
func (r *Replica) ServeRPC(ctx context.Context, req transport.Request) {
	if number, inner := route.Split(req); number != 0 && r.guests != nil {
		r.guests.serve(ctx, number, inner)
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.group.Context(), cancel)()
	if !r.group.Enter() {
		_ = req.Reply(wire.StatusUnavailable, nil, nil, 0) // the client asks another replica
		return
	}
	defer r.group.Leave()
	rep := r.serve(ctx, req)
	if r.group.Halted() && req.Op() != wire.OpAdmin {
		rep = metapb.Refuse(wire.StatusUnavailable, "its store is damaged") // the client asks another replica
	}
	if err := metapb.ReplyWith(ctx, req, r.opts.Arena, wire.Status(rep.GetStatus()), rep, r.lastTruncation(req.Op())); err != nil {
		r.log.Debug("answer not sent", "op", req.Op(), "peer", req.Peer().Addr, "err", err)
	}
}

// serve decodes and dispatches a request.
func (r *Replica) serve(ctx context.Context, req transport.Request) *metapb.Response {
	switch req.Op() {
	case wire.OpMeta:
		return serveAs(ctx, r, req, new(metapb.Request), r.serveMeta)
	case wire.OpEvents:
		return serveAs(ctx, r, req, new(metapb.EventsRequest), r.serveEvents)
	case wire.OpAdmin:
		return serveAs(ctx, r, req, new(metapb.AdminRequest), r.serveAdmin)
	case wire.OpRaft:
		return serveAs(ctx, r, req, new(metapb.RaftBatch), r.group.ServeRaft)
	case wire.OpSnapshot:
		return r.group.ServeSnapshot(ctx, req)
	}
	return metapb.Refuse(wire.StatusUnknownOp, "a metadata replica does not serve %v", req.Op())
}

// serveAs decodes the message of a request into m, checks that the peer may send it, and passes it to serve.
func serveAs[M proto.Message](ctx context.Context, r *Replica, req transport.Request, m M, serve func(context.Context, transport.Request, M) *metapb.Response) *metapb.Response {
	err := metapb.Receive(ctx, req, r.opts.Arena, m)
	if err == nil {
		err = permitted(req.Peer(), m)
	}
	if err != nil {
		return group.Malformed(err)
	}
	return serve(ctx, req, m)
}

func (r *Replica) serveMeta(ctx context.Context, req transport.Request, m *metapb.Request) *metapb.Response {
	if rep := r.group.OtherCluster(m.GetCluster()); rep != nil {
		return rep
	}
	if r.hasMap(m) {
		return r.st.MapChunkOf(m.GetQuery().GetGetMap())
	}
	l := r.lead.Load()
	if l == nil && m.GetQuery().GetAnywhere() {
		return r.serveAsFollower(ctx, req.Peer(), m)
	}
	if l == nil || r.group.Disk().Full() {
		return r.redirect(req.Peer())
	}
	l.noteContact(req.Peer())
	if l.clock.Ready(ctx); !l.serves(ctx) {
		return l.pending()
	}
	if rep := r.checkSessions(ctx, req.Peer(), m); rep != nil {
		return rep
	}
	if rep := l.checkVersion(m); rep != nil {
		return rep
	}
	if r.lagsBehind(m) && !l.catchUp(ctx) {
		return l.pending()
	}
	t := r.ticketOf(ctx, l, m)
	if no := l.limiter.pace(ctx, t); no != nil {
		return no
	}
	switch k := m.GetKind().(type) {
	case *metapb.Request_Command:
		if op := k.Command.GetSubtree(); op != nil { // the state decides by the policy of the account
			op.Client = !req.Peer().Role.IsMember() && r.st.Version() >= withPolicies
		}
		return t.mark(r.serveCommand(ctx, l, t, k.Command))
	case *metapb.Request_Query:
		return t.mark(r.serveQuery(ctx, l, t, k.Query))
	case *metapb.Request_Wait:
		return r.serveWait(ctx, l, k.Wait)
	}
	return metapb.Refuse(wire.StatusBadRequest, "a request of no kind")
}

// serveCommand executes a command. If the command opened a file, it waits until all conflicting caches have been
// recalled.
func (r *Replica) serveCommand(ctx context.Context, l *lead, t *ticket, cmd *metapb.Command) *metapb.Response {
	if cmd.GetNonce() == 0 || cmd.GetOp() == nil {
		return metapb.Refuse(wire.StatusBadRequest, "a command without nonce or operation")
	}
	if rep := l.resetClock(ctx, cmd); rep != nil {
		return rep
	}
	now := l.clock.Now()
	if no := r.checkClock(cmd, time.Unix(0, now.Latest)); no != nil {
		return no
	}
	setDeadline(cmd, now)
	if t := cmd.GetRegisterTarget(); t != nil {
		if why := l.keeper.Barred(ctx, attr.UUIDFrom(t.GetId()), attr.UUIDFrom(t.GetNode())); why != "" {
			return metapb.Refuse(wire.StatusUnsupported, "%s", why)
		}
	}
	if no := l.prepareForGroups(ctx, cmd); no != nil {
		return no
	}
	cmd.Pick = random.Uint64()
	r.evictions.note(cmd.GetEndSession())
	if op := cmd.GetSlotSynced(); op != nil && r.st.Map().Has(withSyncedBatches) {
		return l.slotSynced(ctx, op)
	}
	if op := cmd.GetLock(); op.GetHome() &&
		r.st.WatchesLocks(rfs.InodeID(op.GetInode()), cmd.GetNonce(), time.Unix(0, now.Earliest)) {
		op.Home = false
	}
	l.awaitJoin(ctx, rfs.SessionID(cmd.GetSession()), cmd.GetDelegate())
	if op := cmd.GetDelegate(); op != nil && (l.bars.refuses(op) || l.isJobsTree(op)) {
		return metapb.Refused(wire.StatusWouldBlock)
	}
	l.limitGrants(cmd)
	if p := cmd.GetCreatePool(); p != nil {
		r.st.AssignSlots(p)
	}
	execute := func() *metapb.Response {
		if no := r.group.Disk().Crowded(); no != nil && r.grows(cmd) {
			return proto.CloneOf(no)
		}
		return l.afterIntents(ctx, func() *metapb.Response { return l.afterPauses(ctx, t, cmd) })
	}
	rep := l.withNames(ctx, rfs.SessionID(cmd.GetSession()), func() *metapb.Response {
		if ino := resized(cmd); ino != 0 && r.st.Map().Has(withRangeLeases) {
			return l.resize(ctx, ino, cmd, execute)
		}
		return execute()
	})
	rep = l.collectFreed(ctx, rfs.SessionID(cmd.GetSession()), rep)
	if rep.GetStatus() != 0 || rep.GetPending() {
		return rep
	}
	l.awaitHeirs(ctx, cmd, rep)
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_OpenSession:
		l.leases.renew(rfs.SessionID(rep.GetSession()))
		rep = proto.CloneOf(rep)
		rep.Lease, rep.OwnersLimited, rep.PurgeAge = int64(r.opts.SessionLease), r.st.OwnersLimited(), r.st.PurgeAge()
	case *metapb.Command_RegisterTarget:
		l.keeper.Targets.Heard(attr.UUIDFrom(op.RegisterTarget.GetId()), op.RegisterTarget.GetCapacity(), op.RegisterTarget.GetUsed())
	case *metapb.Command_RecallDone:
		l.grants.applied(rfs.SessionID(cmd.GetSession()), op.RecallDone)
	case *metapb.Command_Batch:
		for _, c := range op.Batch.GetCommands() {
			if done := c.GetRecallDone(); done != nil && done.GetHome() == nil {
				l.grants.applied(rfs.SessionID(cmd.GetSession()), done)
			}
		}
	case *metapb.Command_Open, *metapb.Command_Create:
		return r.opened(ctx, l, rfs.SessionID(cmd.GetSession()), rep)
	case *metapb.Command_Setattr: // a client sets the mtime again after the writers have reported theirs
		if op.Setattr.Mtime != nil && rep.GetAttr() != nil {
			rep = proto.CloneOf(rep)
			rep.Attr.Writers = r.mayLoseMtime(rfs.SessionID(cmd.GetSession()), op.Setattr)
		}
	case *metapb.Command_Commit: // sessions that write without a cache send one after each write
		id, ino := rfs.SessionID(cmd.GetSession()), rfs.InodeID(op.Commit.GetInode())
		rep = proto.CloneOf(rep)
		if rep.NoPages = l.noPages(id, ino); r.st.MayRegain(ino, id) {
			rep.Open = &metapb.OpenResult{}
		}
	}
	return rep
}

// mayLoseMtime reports whether another session's report of earlier writes may replace the mtime that op has set. The
// writer may also have closed the file since op was applied, and then its report has replaced it already.
func (r *Replica) mayLoseMtime(id rfs.SessionID, op *metapb.Setattr) bool {
	ino := rfs.InodeID(op.GetInode())
	if r.st.Stale(id, ino) {
		return true
	}
	a, err := r.st.Attr(ino)
	return err != nil || a != nil && a.IsRegular() && a.Mtime != op.GetMtime()
}

// afterPauses retries a command until no pause blocks it (raftmeta/state/internal/snapshots/pauses.go). On a timeout
// the answer is "pending".
func (l *lead) afterPauses(ctx context.Context, t *ticket, cmd *metapb.Command) *metapb.Response {
	for {
		rep := t.execute(ctx, cmd)
		object := rfs.InodeID(rep.GetPaused())
		if object == 0 {
			return rep
		}
		if !l.await(ctx, func() (<-chan struct{}, bool) { return l.opens.on(object), !l.r.st.Waits(cmd, object) }) {
			return l.pending()
		}
	}
}

// clearAndExecute executes a command, and meanwhile keeps other sessions from claiming the names that it uses.
func (l *lead) clearAndExecute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	end, no := l.r.st.Clear(cmd)
	if no != nil {
		return no
	}
	rep := l.r.execute(ctx, cmd)
	if cmd.GetCleared() == nil || ctx.Err() == nil {
		end()
		return rep
	}
	again := proto.CloneOf(cmd)
	l.r.group.Go(func() { // the command may be in the log, and this waits until it is applied
		defer end()
		l.r.execute(l.ctx, again)
	})
	return rep
}

// grows reports whether a command adds metadata, or allows a client to add some. The changes in a Batch do not count,
// because the client has already made them.
func (r *Replica) grows(cmd *metapb.Command) bool {
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Create: // may also open an existing file
		rep, err := r.st.Read(0, &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: op.Create.GetParent(), Name: op.Create.GetName()}}})
		return err == nil && rep.GetStatus() == uint32(wire.StatusNotFound)
	case *metapb.Command_Mknod, *metapb.Command_Link, *metapb.Command_Setxattr, *metapb.Command_Delegate, *metapb.Command_Clone, *metapb.Command_Publish,
		*metapb.Command_StampHashes, *metapb.Command_RecordHashes:
		return true
	case *metapb.Command_Rename:
		return op.Rename.GetWhiteout() != nil
	case *metapb.Command_Record:
		return len(op.Record.GetValue()) > 0
	case *metapb.Command_Subtree:
		return op.Subtree.GetOpenStream() != nil || op.Subtree.GetCreateSnapshot() != nil || op.Subtree.GetTakeStock() != nil || op.Subtree.GetAddStock() != nil
	case *metapb.Command_Batch:
		return slices.ContainsFunc(op.Batch.GetCommands(), func(c *metapb.Command) bool { return c.GetDelegate() != nil })
	}
	return false
}

// opened completes the answer to an open. It waits for the sessions that must lower their cache mode, and returns the
// current attributes. The attributes in rep can be stale even if there was no wait: when a client retries a pending
// open, rep is the stored answer of the first attempt.
func (r *Replica) opened(ctx context.Context, l *lead, id rfs.SessionID, rep *metapb.Response) *metapb.Response {
	ino := rfs.InodeID(rep.GetAttr().GetInode())
	settled := l.recallCaches(ctx, ino)
	if settled && r.st.Map().Has(withRangeLeases) && r.st.UserCount(ino) > 1 && !l.grants.asks(id) {
		settled = l.recallAll(ctx, id, ino)
	}
	if !settled {
		return l.pending()
	}
	recovers := r.st.Recovers(ino) // the wait for a dead writer's size has timed out
	a, err := r.st.Attr(ino)
	if err != nil {
		return metapb.Refuse(wire.StatusIO, "%v", err)
	}
	if a != nil && (recovers || a.Change != rep.GetAttr().GetChange()) {
		rep = proto.CloneOf(rep)
		rep.Attr = attr.ToPB(a)
		rep.Attr.Writers = recovers
	}
	return rep
}

func (r *Replica) serveQuery(ctx context.Context, l *lead, t *ticket, q *metapb.Query) *metapb.Response {
	id := rfs.SessionID(q.GetSession())
	if op, ok := q.GetOp().(*metapb.Query_EventDone); ok {
		l.grants.answer(id, op.EventDone)
		return &metapb.Response{}
	}
	if no := r.group.ConfirmRead(ctx); no != nil {
		return no
	}
	if op := q.GetGetattr(); op.GetFresh() && (!l.recallSize(ctx, id, rfs.InodeID(op.GetInode())) || !l.afterRemoval(ctx, op)) {
		return &metapb.Response{Pending: true}
	}
	switch op := q.GetOp().(type) {
	case *metapb.Query_GetMap:
		return r.serveMap(ctx, l, op.GetMap)
	case *metapb.Query_Heartbeat:
		verdicts, err := l.keeper.Targets.Screen(ctx, op.Heartbeat)
		if err != nil {
			return metapb.Refuse(wire.StatusUnavailable, "%v", err)
		}
		othersFreeing := l.peers.Freeing()
		l.keeper.Trash.SetOthersFreeing(othersFreeing)
		if l.keeper.Heartbeat(ctx, op.Heartbeat) {
			l.fence.wake(struct{}{})
		}
		rep := l.keeper.Targets.Reply(op.Heartbeat)
		rep.Verdicts = verdicts
		rep.Freeing = l.keeper.Trash.Freeing() || othersFreeing
		return &metapb.Response{Heartbeat: rep, Replica: l.newcomer()}
	case *metapb.Query_Statfs:
		rep := r.st.StatfsWith(l.keeper.Targets.Spaces())
		rep.Statfs.Inodes += l.peers.Inodes()
		return rep
	case *metapb.Query_Group:
		return l.peers.Serve(ctx, op.Group)
	case *metapb.Query_ReportTarget:
		l.keeper.Laggards.Reported(op.ReportTarget.GetLags(), id)
		l.keeper.Reach.Reported(ctx, op.ReportTarget, id)
		return &metapb.Response{MapEpoch: uint32(r.st.Map().Epoch)}
	case *metapb.Query_ListSessions:
		return r.listSessions(ctx, l, op.ListSessions)
	case *metapb.Query_ListLimits:
		return &metapb.Response{Limits: r.st.RateLimits().All()}
	case *metapb.Query_TopJobs:
		return l.topJobs(ctx, op.TopJobs)
	case *metapb.Query_GetExtents:
		fenced := func() (<-chan struct{}, bool) { return l.fence.on(struct{}{}), l.keeper.Targets.Fenced() }
		if r.needsFence(q) && !l.await(ctx, fenced) {
			return l.pending()
		}
	case *metapb.Query_UseRange:
		return l.useRange(ctx, id, op.UseRange)
	case *metapb.Query_Subtree:
		if c := op.Subtree.GetReadStream().GetCursor(); c != nil && !op.Subtree.GetReadStream().GetAtOnce() && r.st.IsAtEnd(c) {
			// After the wait, the answer may be empty.
			l.await(ctx, func() (<-chan struct{}, bool) { return l.streams.on(rfs.InodeID(c.GetAccount())), !r.st.IsAtEnd(c) })
		}
		if !l.recallSizes(ctx, r.st.UnreportedIn(op.Subtree)) {
			return l.pending()
		}
		if op.Subtree.GetFindStock() != nil {
			return l.turns.find(id, op.Subtree, time.Now(), func() *metapb.Response { return r.read(id, q) })
		}
		if op.Subtree.GetListHashes() != nil { // the asker's own delegations are recalled, too
			id = 0
		}
	}
	rep := l.withNames(ctx, id, func() *metapb.Response { return t.read(ctx, id, q) })
	if r.needsFence(q) && !l.keeper.Targets.Fenced() { // a writer has died while the query waited for its turn
		return l.pending()
	}
	rep.Busy = attr.IsPlainRead(q) && r.isBusy(q, 1) && !t.isLimited()
	if op := q.GetGetattr(); op != nil && !op.GetFresh() {
		rep.NoPages = l.noPages(id, rfs.InodeID(op.GetInode()))
	}
	l.flows.describe(rep.GetJobs())
	if op := q.GetListQuotas(); op != nil && op.GetAccount() == 0 {
		rep.Group = r.groupsMark()
	}
	return rep
}

// read answers a query from the state.
func (r *Replica) read(id rfs.SessionID, q *metapb.Query) *metapb.Response {
	rep, err := r.st.Read(id, q)
	if err != nil {
		r.log.Error("metadata state not read", "replica", r.ID(), "dir", r.opts.Dir, "err", err)
		return metapb.Refuse(wire.StatusIO, "%v", err)
	}
	return rep
}

// hasMap reports whether m asks for a map with a minimum epoch that this replica has reached. It need not lead to
// answer that. Clients of release 0.1 ask only the leader, and would mistake any replica that answers for the leader.
func (r *Replica) hasMap(m *metapb.Request) bool {
	least := m.GetQuery().GetGetMap().GetMin()
	if least == 0 || m.GetVersion() == 0 {
		return false
	}
	have := r.Map()
	return have != nil && have.Has(withFollowerMaps) && uint32(have.Epoch) >= least
}

func (r *Replica) serveMap(ctx context.Context, l *lead, op *metapb.GetMap) *metapb.Response {
	if !l.await(ctx, func() (<-chan struct{}, bool) { return l.maps.on(struct{}{}), uint32(r.st.Map().Epoch) >= op.GetMin() }) {
		return l.pendingOrCancelled(ctx)
	}
	return r.st.MapChunkOf(op)
}

// listSessions returns all sessions. If the request asks for that, it first waits until all targets refuse the
// sessions that have ended.
func (r *Replica) listSessions(ctx context.Context, l *lead, op *metapb.ListSessions) *metapb.Response {
	if !l.await(ctx, func() (<-chan struct{}, bool) {
		return l.fence.on(struct{}{}), !op.GetFenced() || l.keeper.Targets.Fenced()
	}) {
		return l.pending()
	}
	if id := rfs.SessionID(op.GetOnly()); id != 0 {
		return &metapb.Response{Sessions: r.st.SessionInfo(id)}
	}
	return &metapb.Response{Sessions: l.leases.contacts(r.st.SessionInfos()), Group: r.groupsMark()}
}

// serveWait answers when a queued lock is granted, or will never be.
func (r *Replica) serveWait(ctx context.Context, l *lead, op *metapb.LockWait) *metapb.Response {
	if no := r.group.ConfirmRead(ctx); no != nil {
		return no
	}
	k := state.RequestID{Nonce: op.GetNonce(), Seq: op.GetWaitSeq()}
	var rep *metapb.Response
	if !l.await(ctx, func() (<-chan struct{}, bool) {
		change := l.waits.on(k)
		rep = r.st.LockStatus(k, rfs.SessionID(op.GetSession()))
		return change, rep != nil
	}) {
		return l.pendingOrCancelled(ctx)
	}
	return rep
}

func (r *Replica) serveEvents(ctx context.Context, req transport.Request, m *metapb.EventsRequest) *metapb.Response {
	if rep := r.group.OtherCluster(m.GetCluster()); rep != nil {
		return rep
	}
	l := r.lead.Load()
	if l == nil || r.group.Disk().Full() {
		return r.redirect(req.Peer())
	}
	l.noteContact(req.Peer())
	if no := r.group.ConfirmRead(ctx); no != nil {
		return no
	}
	if rep := r.checkAsker(ctx, req.Peer(), m.GetSession(), m.GetNonce()); rep != nil {
		return rep
	}
	if rep := l.checkClientVersion(m); rep != nil {
		return rep
	}
	id := rfs.SessionID(m.GetSession())
	if !r.st.HasSession(id) {
		return r.evictions.refuse(m.GetSession())
	}
	x := l.leases.renew(id)
	if x == nil {
		return r.evictions.refuse(m.GetSession())
	}
	since, newCounts := l.leases.polled(x, req, m)
	if newCounts {
		l.loads.add(r.st.JobOf(id), m.GetCounts(), since, time.Now())
		l.history.add(m.GetCounts(), since, time.Now())
		l.ways.add(m.GetCounts())
		l.flows.add(m.GetFlows(), time.Now())
	}
	r.keepSlowOps(m)
	within, limits := l.limiter.polled(m, since, newCounts)
	if within = min(max(within, 0), r.opts.SessionLease/3); r.opts.number != 0 {
		l.grants.notePoll(id, within, l.settings())
	}
	wait, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	events, epoch, alive := l.poll(wait, m, limits)
	switch {
	case l.ended():
		return r.group.NotLeader()
	case !alive:
		return r.evictions.refuse(m.GetSession())
	}
	rep := &metapb.Response{Events: events, MapEpoch: uint32(epoch), Lease: int64(r.opts.SessionLease)}
	if len(events) == 0 { // they may fill the answer
		rep.Replica = l.newcomer()
	}
	rep.OwnersLimited, rep.PurgeAge = r.st.OwnersLimited(), r.st.PurgeAge()
	rep.Limits, rep.LimitsStamp = l.limiter.partsOf(m)
	l.addCalls(id, rep)
	return rep
}

// recallSizes is recallSize for all writers of some files at once.
func (l *lead) recallSizes(ctx context.Context, files []rfs.InodeID) bool {
	return len(files) == 0 || parallel.Each(files, len(files), func(ino rfs.InodeID) error {
		if !l.recallSize(ctx, 0, ino) {
			return rfs.ErrWouldBlock
		}
		return nil
	}) == nil
}
