package state

import (
	"cmp"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A command passes through three functions: Apply makes sure that it takes effect only once, delegatedCommand checks
// that no grant conflicts with it, and step dispatches it. This file also contains the commands that involve several
// parts of the state machine.

// Apply applies the command of the log entry index, once: a command that was applied before under its (nonce,
// sequence) gets the same answer again.
//
// A large Batch arrives as several commands with the same sequence number. The stored answer has the results of the
// parts that were applied. So a later leader can propose all parts again, and only the rest is applied. Apply returns
// nil until the answer is complete.
func (s *Machine) Apply(t *Tx, index uint64, cmd *metapb.Command) *metapb.Response {
	t.cmd, t.index, t.now, t.session = cmd, index, cmd.GetTime(), rfs.SessionID(cmd.GetSession())
	defer s.dropEnded(t)
	// A further group always needs the lineage for its tops, and a restore of the first group can lower its version.
	if s.cluster.has(placement.Version4) || s.cluster.groups.self != nil {
		t.lineage, t.served = &s.lineage, cmp.Or(cmd.GetServed(), t.now)
	}
	if len(s.catalog.sets) > 0 {
		t.versions = &s.versions
	}
	if cmd.GetNonce() == 0 {
		return s.step(t, cmd)
	}
	before := s.answers.answered(cmd)
	done, of := len(before.GetBatch()), int(cmd.GetBatch().GetOf())
	switch {
	case before != nil && (before.GetStatus() != 0 || done >= of):
		return before
	case int(cmd.GetBatch().GetAt()) != done: // this step is a duplicate, or follows a step that was refused
		return nil
	}
	if id := rfs.SessionID(cmd.GetSession()); id != 0 && s.sessions.live[id] == nil {
		return sessionLost(id)
	}
	if id := s.intents.awaited[RequestID{cmd.GetNonce(), cmd.GetSeq()}]; id != 0 {
		return &metapb.Response{Awaits: id}
	}
	if at := attr.Subjects(cmd); t.lineage != nil && (attr.IsSnapshot(rfs.InodeID(at[0].Inode)) || attr.IsSnapshot(rfs.InodeID(at[1].Inode))) {
		return metapb.Refused(wire.StatusReadOnly)
	}
	if p := s.pauses.inTheWay(t, cmd); p != nil {
		return &metapb.Response{Paused: p.GetObject()}
	}
	if dir := s.delegatedCommand(t, cmd, false); dir != 0 {
		return &metapb.Response{Delegated: uint64(dir), ForSpace: t.waitsForJobsDir(cmd, dir)}
	}
	rep := s.step(t, cmd)
	if isTriedAgain(cmd, rep) { // so the answer is not stored
		return rep
	}
	s.answers.remember(t, cmd, rep)
	if done > 0 {
		rep.Batch = append(before.Batch, rep.Batch...)
	}
	return s.answers.whole(RequestID{cmd.GetNonce(), cmd.GetSeq()}, rep, of)
}

// isTriedAgain reports whether the answer of step tells the leader to wait for something, and then repeat the command.
func isTriedAgain(cmd *metapb.Command, rep *metapb.Response) bool {
	held := rfs.InodeID(rep.GetDelegated())
	return attr.ReservedIn(held) != 0 || rep.GetPaused() != 0 || rep.GetAwaits() != 0 ||
		held != 0 && (cmd.GetSubtree() != nil || cmd.GetPublish() != nil || cmd.GetGroup() != nil)
}

// delegatedCommand returns the object that must be recalled before cmd can run, or 0. That is a delegated directory,
// tree or link group (attr.GroupSize), or a file whose locks a session manages locally.
func (s *Machine) delegatedCommand(t *Tx, cmd *metapb.Command, batched bool) rfs.InodeID {
	id := rfs.SessionID(cmd.GetSession())
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_CreateJob, *metapb.Command_EndJob, *metapb.Command_RemoveFiles:
		return s.jobs.delegatedJob(t, cmd)
	case *metapb.Command_Batch:
		for _, c := range op.Batch.GetCommands() {
			c.Session = cmd.GetSession()
			if dir := s.delegatedCommand(t, c, true); dir != 0 {
				return dir
			}
		}
	case *metapb.Command_Repack:
		for _, f := range op.Repack.GetFiles() {
			if n := t.readNode(rfs.InodeID(f.GetInode())); op.Repack.GetNext() != 0 && n != nil {
				if dir := s.grants.inTheWay(t, id, n.CoveredBy()); dir != 0 {
					return dir
				}
			}
		}
	case *metapb.Command_Delegate:
		if batched && s.cluster.has(placement.Version3) {
			return 0
		}
		return s.grants.delegatedDelegate(id, cmd)
	case *metapb.Command_Lock:
		if home, _ := s.fileLocks.lockHome(id, rfs.InodeID(op.Lock.GetInode()), grant.Write); home != 0 {
			return rfs.InodeID(op.Lock.GetInode())
		}
	}
	if !needsNames(cmd) {
		return 0
	}
	return s.delegatedNames(t, cmd, batched)
}

// needsNames reports whether a delegation may cover the subjects of a command. Nobody caches the attributes of a file
// that others have open for writing.
func needsNames(cmd *metapb.Command) bool {
	switch cmd.GetOp().(type) {
	case *metapb.Command_Commit, *metapb.Command_ReserveAppend, *metapb.Command_TrimDone, *metapb.Command_Unshare, *metapb.Command_Lock, *metapb.Command_Delegate:
		return false
	}
	at := attr.Subjects(cmd)
	return at[0].Inode != 0 || at[1].Inode != 0
}

// delegatedNames is delegatedCommand for a command with subjects. Directories and trees come before link groups.
//
// A delegated link group conflicts with a command that reaches one of its files by name, unless the command is part of
// a Batch. The sender may keep its own delegation of the group if the command states which inode it expects under the
// name. Otherwise the sender could not know which cached attributes to invalidate. For the same reason a session must
// return its own tree delegation before it moves a directory in that tree.
func (s *Machine) delegatedNames(t *Tx, cmd *metapb.Command, batched bool) (group rfs.InodeID) {
	id, rename := rfs.SessionID(cmd.GetSession()), cmd.GetRename() != nil
	// The command may move or remove a directory.
	moves := rename || cmd.GetUnlink().GetDir()
	// The command changes or opens a file that it finds by name.
	byName := !batched && (rename || cmd.GetUnlink() != nil || cmd.GetCreate() != nil && !cmd.GetCreate().GetExcl())
	mover := id
	if rename {
		mover = 0
	}
	for i, at := range attr.Subjects(cmd) {
		if at.Inode == 0 {
			continue
		}
		if dir := s.delegatedSubject(t, cmd, at, batched); dir != 0 {
			return dir
		}
		if !moves && !byName {
			continue
		}
		named, spared := t.findEntry(rfs.InodeID(at.Inode), at.Name).ent.inode, rfs.SessionID(0)
		if moves && s.grants.conflicts(id, named, grant.Write) {
			return named
		}
		if moves && !batched {
			if tree := s.grants.treeInTheWay(t, mover, named); tree != 0 {
				return tree
			}
		}
		if named == attr.Expected(cmd)[i] {
			spared = id
		}
		if byName && group == 0 {
			group = s.grants.heldGroup(t, spared, named)
		}
	}
	return group
}

// delegatedSubject returns the delegation that covers one subject of a command, if it is in the way. A tree is never
// in the way of a Batch, because its holders cannot have cached a directory that is delegated for changes.
func (s *Machine) delegatedSubject(t *Tx, cmd *metapb.Command, at attr.Subject, batched bool) rfs.InodeID {
	g, id, dir, use := &s.grants, rfs.SessionID(cmd.GetSession()), rfs.InodeID(at.Inode), grant.Write
	if op := cmd.GetOpen(); op != nil && g.reads(id, op) || at.Inode == cmd.GetClone().GetSource() {
		use = grant.Read
	}
	claimable := len(at.Name) > 0
	if !claimable {
		if n := t.readNode(dir); n != nil && !n.IsDir() {
			dir, claimable = n.CoveredBy(), true
		}
	}
	switch {
	case batched && g.opens[dir][id].isJoint():
	case !batched && claimable && g.goesByClaims(id, dir, cmd.GetCleared().GetSince()):
	case g.conflicts(id, dir, use):
		return dir
	}
	if batched || use == grant.Read {
		return 0
	}
	return g.treeInTheWay(t, id, dir)
}

// step carries a command out.
func (s *Machine) step(t *Tx, cmd *metapb.Command) *metapb.Response {
	id := rfs.SessionID(cmd.GetSession())
	if no := s.grants.overBound(id, cmd); no != nil {
		return no
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_OpenSession:
		return s.openSession(t, cmd.GetNonce(), op.OpenSession)
	case *metapb.Command_EndSession:
		return s.endSessions(t, op.EndSession)
	case *metapb.Command_Create:
		return s.names.create(t, id, op.Create, cmd.GetPick())
	case *metapb.Command_Mknod:
		return s.names.mknod(t, id, op.Mknod, cmd.GetPick())
	case *metapb.Command_Link:
		return s.names.link(t, op.Link)
	case *metapb.Command_Unlink:
		return s.names.unlink(t, op.Unlink)
	case *metapb.Command_Rename:
		return s.names.rename(t, id, op.Rename)
	case *metapb.Command_Setattr:
		return s.names.setattr(t, id, op.Setattr)
	case *metapb.Command_Open:
		return s.names.open(t, id, op.Open)
	case *metapb.Command_Adopt:
		return s.names.adopt(t, id, op.Adopt)
	case *metapb.Command_Close:
		return s.names.close(t, id, op.Close)
	case *metapb.Command_Commit:
		return s.names.commitSize(t, op.Commit)
	case *metapb.Command_ReserveAppend:
		return s.names.reserveAppend(t, op.ReserveAppend)
	case *metapb.Command_TrimDone:
		return s.names.trimDone(t, op.TrimDone)
	case *metapb.Command_TrimSwept:
		return s.names.trimSwept(t, op.TrimSwept)
	case *metapb.Command_Setxattr:
		return s.names.setxattr(t, op.Setxattr)
	case *metapb.Command_Removexattr:
		return s.names.removexattr(t, op.Removexattr)
	case *metapb.Command_SetLayout:
		return s.names.setLayout(t, op.SetLayout)
	case *metapb.Command_SetQuota:
		return s.setQuota(t, op.SetQuota)
	case *metapb.Command_Reserve:
		return s.accounts.reserve(t, id, op.Reserve)
	case *metapb.Command_CountStep:
		return s.accounts.countDirs(t, op.CountStep)
	case *metapb.Command_RecallDone:
		return s.recallDone(t, id, op.RecallDone)
	case *metapb.Command_Lock:
		return s.fileLocks.lock(t, RequestID{cmd.GetNonce(), cmd.GetSeq()}, id, op.Lock)
	case *metapb.Command_Settle:
		return s.endRequest(t, RequestID{cmd.GetNonce(), op.Settle.GetWaitSeq()}, id, op.Settle)
	case *metapb.Command_Delegate:
		if s.pauses.refuses(t, op.Delegate) || s.intents.refuses(op.Delegate) {
			return metapb.Refused(wire.StatusWouldBlock)
		}
		return s.grants.delegate(t, id, cmd)
	case *metapb.Command_Batch:
		return s.batch(t, id, op.Batch)
	case *metapb.Command_ResetClock:
		s.cluster.setClock(op.ResetClock.GetClock())
		return &metapb.Response{}
	case *metapb.Command_Purged:
		return s.queue.purged(t, op.Purged)
	case *metapb.Command_Recovered:
		return s.names.recovered(t, op.Recovered)
	case *metapb.Command_NoteLoss:
		return s.names.unsynced.noteLoss(t, op.NoteLoss)
	case *metapb.Command_NoteDamage:
		return s.damage.note(t, op.NoteDamage.GetDamage())
	case *metapb.Command_JudgeDamage:
		return s.damage.judge(t, op.JudgeDamage)
	case *metapb.Command_Flushed:
		return s.names.fallbacks.flushed(t, op.Flushed)
	case *metapb.Command_Repair:
		return s.names.repair(t, op.Repair)
	case *metapb.Command_Repack:
		return s.packs.repack(t, op.Repack)
	case *metapb.Command_CreateJob:
		return s.jobs.createJob(t, op.CreateJob)
	case *metapb.Command_ExtendJob:
		return s.jobs.extendJob(t, op.ExtendJob)
	case *metapb.Command_SetLimit:
		return s.jobs.setLimit(t, op.SetLimit)
	case *metapb.Command_EndJob:
		return s.jobs.endJob(t, op.EndJob)
	case *metapb.Command_RemoveFiles:
		return s.jobs.removeFiles(t, op.RemoveFiles)
	case *metapb.Command_Subtree:
		return s.changeSubtree(t, op.Subtree)
	case *metapb.Command_FreeTrash:
		return s.undelete.free(t, op.FreeTrash)
	case *metapb.Command_AgeRule:
		return s.aging.setRule(t, op.AgeRule)
	case *metapb.Command_Expire:
		return s.aging.expire(t, op.Expire)
	case *metapb.Command_Tick:
		return s.tick(t, op.Tick)
	case *metapb.Command_NoteNames:
		return s.lineage.noteNames(t)
	case *metapb.Command_Clone:
		return s.clones.clone(t, id, op.Clone)
	case *metapb.Command_Unshare:
		return s.clones.unshare(t, id, op.Unshare)
	case *metapb.Command_EndPause:
		return s.snapshots.endPause(t, op.EndPause)
	case *metapb.Command_SnapshotsSynced:
		return s.snapshots.synced(t, op.SnapshotsSynced)
	case *metapb.Command_Freed:
		return t.freed(op.Freed)
	case *metapb.Command_DropVersions:
		return s.versions.drop(t, rfs.InodeID(op.DropVersions.GetAccount()))
	case *metapb.Command_Publish:
		return s.publisher.publish(t, id, op.Publish, cmd.GetPick())
	case *metapb.Command_Record:
		return putRecord(t, op.Record)
	case *metapb.Command_StampHashes:
		return s.hashes.stamp(t, op.StampHashes)
	case *metapb.Command_RecordHashes:
		return recordHashes(t, op.RecordHashes, s.stock.list)
	case *metapb.Command_SetStock:
		return s.stock.set(t, op.SetStock)
	case *metapb.Command_Group:
		return s.stepGroup(t, op.Group)
	}
	return s.stepMap(t, cmd)
}

// batch applies the changes that a session has already made locally, or its requests for several delegations.
func (s *Machine) batch(t *Tx, id rfs.SessionID, op *metapb.Batch) *metapb.Response {
	rep := &metapb.Response{Batch: make([]*metapb.Response, len(op.GetCommands()))}
	t.told = true
	defer func() { t.told = false }()
	defer t.changes.endDrafts()
	for i, cmd := range op.GetCommands() {
		var r *metapb.Response
		switch cmd.GetOp().(type) {
		case *metapb.Command_Create, *metapb.Command_Mknod, *metapb.Command_Unlink, *metapb.Command_Rename,
			*metapb.Command_Setattr, *metapb.Command_Open, *metapb.Command_Close, *metapb.Command_RecallDone:
			t.now = cmd.GetTime()
			r = s.step(t, cmd)
		case *metapb.Command_Setxattr, *metapb.Command_Link:
			if s.cluster.has(placement.Version2) {
				t.now = cmd.GetTime()
				r = s.step(t, cmd)
			}
		case *metapb.Command_Delegate:
			if s.cluster.has(placement.Version3) && attr.TopOf(rfs.InodeID(cmd.GetDelegate().GetInode())) == 0 {
				cmd.Cleared = nil // a Delegate in a Batch never gets a joint delegation
				rep.Batch[i] = s.step(t, cmd)
				continue
			}
		}
		if r == nil {
			r = metapb.Refused(wire.StatusBadRequest)
		}
		if r.GetStatus() == 0 {
			r = toReported(r.GetCommitted(), r.GetBatch())
		} else if ino := cmd.GetCreate().GetMade().GetInode(); s.sessions.lastNumber(id) == ino && t.readNode(rfs.InodeID(ino)) == nil {
			s.queue.addUnknown(t, attr.InodeRange{Next: ino, End: ino + 1})
		}
		rep.Batch[i] = r
	}
	return rep
}

func (s *Machine) openSession(t *Tx, nonce uint64, op *metapb.OpenSession) *metapb.Response {
	if isFurther := s.cluster.groups.self != nil; isFurther != (op.GetJoins() != 0) {
		return metapb.Refuse(wire.StatusInvalid, "only the first group opens sessions, and only the others are joined")
	} else if isFurther {
		s.sessions.join(t, rfs.SessionID(op.GetJoins()), nonce, op.GetName())
		return &metapb.Response{Session: op.GetJoins()}
	}
	x := s.jobs.find(op.GetJob())
	switch {
	case s.cluster.counters.NextSession == 0:
		return metapb.Refuse(wire.StatusNoSpace, "session numbers are used up")
	case op.GetJob() != "" && x == nil:
		return unknownJob(op.GetJob())
	}
	id := s.sessions.begin(t, nonce, op.GetName())
	if x == nil {
		return &metapb.Response{Session: uint32(id)}
	}
	s.jobs.mount(t, id, x)
	return &metapb.Response{Session: uint32(id), Jobs: s.jobs.answer(x).GetJobs()}
}

// endSessions ends those of the sessions that are still open.
func (s *Machine) endSessions(t *Tx, op *metapb.EndSession) *metapb.Response {
	budget := ReleaseStep
	for _, number := range op.GetSessions() {
		id := rfs.SessionID(number)
		if l := s.sessions.live[id]; l != nil {
			l.died = op.GetExpired() || op.GetKilled()
			if op.GetSilent() {
				s.grants.noteLapses(t, id, l)
			}
			budget = s.names.releaseOrLeave(t, id, l, budget)
			s.jobs.unmount(t, id)
			s.publisher.release(t, id)
			s.answers.sessionEnded(l.nonce, id)
			s.sessions.end(t, id, l)
			s.accounts.endReservations(t, id, l.died)
		}
	}
	return &metapb.Response{}
}

// setQuota sets or removes a quota, unless that would move inodes that are in a snapshot to another account.
func (s *Machine) setQuota(t *Tx, op *metapb.SetQuota) *metapb.Response {
	d := t.readNode(rfs.InodeID(op.GetInode()))
	moves := d != nil && d.Inode != rfs.RootInode && op.GetRemove() == (d.Account == d.Inode)
	if no := s.policies.mayEnd(rfs.InodeID(op.GetInode())); no != nil && moves {
		return no
	}
	switch {
	case !moves || !s.catalog.hasSnapshots(d.Account):
	case op.GetRemove():
		return metapb.Refuse(wire.StatusNotEmpty, "it has snapshots: remove these first (rfs snapshot rm)")
	case d.Size > 0 || t.inSnapshot(d):
		return metapb.Refuse(wire.StatusInvalid, "the snapshots of a directory above have it: remove these first (rfs snapshot rm), or give a new, empty directory the quota")
	}
	rep := s.accounts.setQuota(t, op)
	if moves && op.GetRemove() && rep.GetStatus() == 0 {
		s.catalog.end(t, d.Inode)
	}
	if moves && rep.GetStatus() == 0 && d.isTop() {
		s.intents.notify(t, &grouppb.Notice{Top: op.GetInode(), OwnAccount: !op.GetRemove()})
	}
	return rep
}

// recallDone applies a session's answer to a recall. The session may return reserved quota or local locks, lower its
// cache mode, or yield.
func (s *Machine) recallDone(t *Tx, id rfs.SessionID, op *metapb.RecallDone) *metapb.Response {
	ino := rfs.InodeID(op.GetInode())
	if account := attr.ReservedIn(ino); ino == attr.SpareBytes(account) {
		s.accounts.returnSpare(t, reservation{account, id}, op.GetUnreported())
	} else if account != 0 && s.cluster.has(placement.Version3) {
		s.accounts.unreserveFiles(t, id, account)
	}
	if op.GetHome() != nil {
		s.fileLocks.fromHome(t, id, ino, op.GetHome())
	}
	if s.grants.lower(t, id, op); op.GetYielded() {
		s.pauses.yielded(t, id, op)
	}
	return &metapb.Response{}
}

// endRequest carries out the command Settle, which confirms or withdraws a request. A withdrawn open is closed again.
func (s *Machine) endRequest(t *Tx, k RequestID, id rfs.SessionID, op *metapb.Settle) *metapb.Response {
	if ino, ok := s.fileLocks.waits[k]; ok {
		s.fileLocks.endWait(t, ino, k, !op.GetCancel())
	} else if op.GetCancel() {
		if rep := s.answers.cancel(t, k); rep.GetOpen() != nil && op.GetOpen() != 0 {
			s.names.close(t, id, &metapb.Close{Files: []*metapb.CloseOne{{Inode: rep.GetAttr().GetInode(), Mode: op.GetOpen() | uint32(attr.Unwritten)}}})
		}
	}
	return &metapb.Response{}
}

// changeMap stores a new map, and tells the parts that depend on it.
func (s *Machine) changeMap(t *Tx, next *placement.Map) {
	old := s.cluster.setMap(t, next)
	s.queue.followMap(t, old)
	s.names.fallbacks.doubt(t, s.names.unsynced.followMap(t, old))
}

// stepMap carries out a command on the cluster map, and updates the targets' cursors in the queue of removed inodes.
func (s *Machine) stepMap(t *Tx, cmd *metapb.Command) *metapb.Response {
	old := s.cluster.cmap
	next, rep, err := s.cluster.mapAfter(cmd)
	switch {
	case s.cluster.groups.self != nil:
		return metapb.Refuse(wire.StatusInvalid, "only the first metadata group changes the cluster map")
	case err != nil:
		return metapb.Refuse(metapb.StatusOf(err), "%v", err)
	case next == nil:
		return metapb.Refuse(wire.StatusUnknownOp, "a command that this version does not know: upgrade this replica")
	case next != old:
		s.changeMap(t, next)
	}
	putMarks(t, cmd.GetTargetSpace().GetMarks())
	if next.Has(placement.Version4) && !old.Has(placement.Version4) {
		s.lineage.putNaming(t, &naming{})
	}
	switch id := attr.UUIDFrom(cmd.GetRegisterTarget().GetId()); {
	case !next.Has(placement.Version2):
	case !old.Has(placement.Version2):
		// Version 1 did not reset the cursor of a target that registered again, so the upgrade resets all.
		ids := make([]rfs.TargetID, len(next.Targets))
		for i := range next.Targets {
			ids[i] = next.Targets[i].ID
		}
		s.queue.again(t, ids...)
	case cmd.GetRegisterTarget() != nil && old.Target(id) != nil:
		s.queue.again(t, id)
	}
	rep.MapEpoch = uint32(next.Epoch)
	return rep
}
