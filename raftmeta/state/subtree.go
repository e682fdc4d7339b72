package state

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file has the requests about a directory and all below it (subtree.proto). Every field of such a request except
// its directory and its caller may come from an unprivileged user. So a request reaches files only by names from that
// directory down, and checks the caller's permissions on the way.

// maxRoutes is how many routes of a command are applied. They take some milliseconds.
const maxRoutes = 128

// A visitor reads the state with the permissions of a caller.
type visitor struct {
	reader
	*permit.Caller
}

// Getxattr implements permit.Xattrs.
func (v visitor) Getxattr(_ context.Context, ino rfs.InodeID, name string) ([]byte, error) {
	return v.get(keyOf(v.half, kXattr).ino(ino).bytes([]byte(name)))
}

// may reports whether the caller has all the given permissions. An ACL that cannot be read allows nothing.
func (v visitor) may(n *Inode, each ...uint32) bool {
	for _, want := range each {
		if v.May(context.Background(), v, &n.Attr, want) != nil {
			return false
		}
	}
	return true
}

func (v visitor) mayList(dir *Inode) bool { return v.may(dir, permit.Read, permit.Search) }

// mayClimb reports whether the caller may enter each directory above at, up to top. An error of the store counts as a
// denial.
func (v visitor) mayClimb(at *pathNode, top rfs.InodeID) bool {
	for ; at != nil && at.dir != top && at.up != nil; at = at.up {
		if up, _ := v.node(at.up.dir); up == nil || !v.may(up, permit.Search) {
			return false
		}
	}
	return at != nil
}

// seesGhost reports whether the caller may see a removed name of n in the trash. The current permissions do not tell
// who could read the file before its removal, so only the owners of the file and of the directory may see it.
func (v visitor) seesGhost(dir, n *Inode) bool {
	return v.ActsAsOwner(&n.Attr) || v.ActsAsOwner(&dir.Attr)
}

// askSubtree answers a SubtreeQuery from a View, without the lock.
func (s *Machine) askSubtree(q *metapb.SubtreeQuery) (*metapb.Response, error) {
	if attr.IsSnapshot(rfs.InodeID(q.GetDir())) {
		return metapb.Refuse(wire.StatusUnsupported, "it is in a snapshot, and this works in the present only: use find(1) and du(1) there"), nil
	}
	view := s.View()
	defer view.Close()
	v := visitor{view.reader, permit.FromPB(q.GetCaller())}
	top, no, err := v.dir(rfs.InodeID(q.GetDir()))
	if top == nil && err == nil && q.GetCaller() == nil && q.GetListHashes().GetItself() {
		// A mount asks for the hash of a file that it knows only by its inode.
		top, err = v.node(rfs.InodeID(q.GetDir()))
	}
	if top == nil && err == nil && q.GetScan().GetTrash() {
		top, err = v.removedTop(rfs.InodeID(q.GetDir()))
	}
	if top == nil {
		return no, err
	}
	budget := int(min(cmp.Or(q.GetBytes(), readdirDefault), maxPage))
	switch op := q.GetOp().(type) {
	case *metapb.SubtreeQuery_Scan:
		rep, err := scanTree(v, s.damage.assessorNow(), top, op.Scan, budget)
		s.markWriters(rep.GetSubtree().GetFound())
		return rep, err
	case *metapb.SubtreeQuery_ReadStream:
		return readStream(v, s.groupsNow(), top, op.ReadStream, budget)
	case *metapb.SubtreeQuery_GetRules:
		if op.GetRules.GetPart() != nil && q.GetCaller() == nil {
			return v.partOfTrash(op.GetRules.GetPart())
		}
		if op.GetRules.GetBorders() && q.GetCaller() == nil {
			has, err := v.reachesOut(s.groupsNow(), top.Inode)
			return &metapb.Response{Subtree: &metapb.SubtreeReply{More: has}}, err
		}
		rep, err := rulesAt(v, top, op.GetRules)
		if bin := rep.GetSubtree().GetTrash(); bin != nil && op.GetRules.GetTotal() && err == nil {
			rep.Subtree.More, err = v.reachesOut(s.groupsNow(), rfs.InodeID(bin.GetAccount()))
		}
		return rep, err
	case *metapb.SubtreeQuery_ListSnapshots:
		return s.listSnapshots(v, top, q, budget)
	case *metapb.SubtreeQuery_Diff:
		return diff(v, top, op.Diff, budget)
	case *metapb.SubtreeQuery_ListHashes:
		return s.listHashes(v, top, q, budget)
	case *metapb.SubtreeQuery_FindStock:
		return s.findStock(v, top, op.FindStock)
	}
	return unknownSubtreeOp(), nil
}

func (s *Machine) groupsNow() groups {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.cluster.groups
}

// maxPage bounds SubtreeQuery.bytes.
const maxPage = 512 << 10

func unknownSubtreeOp() *metapb.Response {
	return metapb.Refuse(wire.StatusUnknownOp, "a request that this metadata replica does not know: upgrade rfsd on its host")
}

// otherGroup refuses the cursor of another Raft group.
func otherGroup(group uint32) *metapb.Response {
	return metapb.Refuse(wire.StatusInvalid, "the cursor is of metadata group %d, and the cluster has only group 0", group)
}

// markWriters says which of the files that a scan has found are open for writing.
func (s *Machine) markWriters(found []*metapb.Found) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, f := range found {
		if x := f.GetFacts(); x.GetMode()&attr.TypeMask == attr.TypeFile {
			x.Writers = s.grants.mayBeWritten(rfs.InodeID(x.GetInode()))
		}
	}
}

// rulesAt returns the trash and the rules of the purge that apply in a directory.
func rulesAt(r visitor, dir *Inode, op *metapb.GetRules) (*metapb.Response, error) {
	for i, name := range op.GetBelow() {
		p, err := r.find(dir.Inode, name)
		if err != nil {
			return nil, err
		}
		next, err := r.node(p.ent.inode)
		if err != nil {
			return nil, err
		} else if next == nil || !next.IsDir() || !r.may(dir, permit.Search) {
			break
		} else if next.isStub() {
			rest := &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Below: op.GetBelow()[i+1:]}}}
			return &metapb.Response{Subtree: &metapb.SubtreeReply{Crossing: crossingTo(next, rest)}}, nil
		}
		dir = next
	}
	c, err := r.clock()
	if err != nil {
		return nil, err
	}
	rep := &metapb.SubtreeReply{Paused: c.owed}
	at, err := r.pathNode(dir.Inode, map[rfs.InodeID]*pathNode{})
	for ; at != nil && err == nil; at = at.up {
		bin, rule := new(metapb.Trash), new(metapb.AgeRule)
		var has bool
		if has, err = r.message(keyOf(r.half, kBin).ino(at.dir), bin); has && (rep.Trash == nil || rep.Trash.GetOff() && !bin.GetOff()) {
			rep.Trash = bin
		}
		if err != nil {
			break
		}
		if has, err = r.message(keyOf(r.half, kAgeRule).ino(at.dir), rule); has {
			rep.Rules = append(rep.Rules, rule)
		}
		if at.from != nil {
			addInherited(rep, at.from)
			break
		}
	}
	return &metapb.Response{Subtree: rep}, err
}

// addInherited adds the settings above a top to the answer of rulesAt.
func addInherited(rep *metapb.SubtreeReply, from *grouppb.Inherited) {
	for _, bin := range from.GetTrashes() {
		if rep.Trash == nil || rep.Trash.GetOff() && !bin.GetOff() {
			rep.Trash = bin
		}
	}
	for _, x := range from.GetRules() {
		rep.Rules = append(rep.Rules, x.GetRule())
	}
}

// changeSubtree carries a SubtreeCommand out.
func (s *Machine) changeSubtree(t *Tx, cmd *metapb.SubtreeCommand) *metapb.Response {
	if cmd.GetSalvage() != nil {
		return s.damage.salvage(t, cmd)
	}
	top, st := t.readDir(rfs.InodeID(cmd.GetDir()))
	if attr.IsSnapshot(rfs.InodeID(cmd.GetDir())) {
		st = wire.StatusReadOnly
	} else if top == nil && cmd.GetForget() != nil {
		if _, top = t.trashedTop(rfs.InodeID(cmd.GetDir())); top != nil {
			st = wire.StatusOK
		}
	}
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	v, admin := visitor{t.reader, permit.FromPB(cmd.GetCaller())}, isAdmins(cmd)
	if no := s.adminsOnly(t, top, cmd); no != nil && !admin {
		return no
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.SubtreeCommand_SetTrash:
		return s.setTrash(t, v, top, op.SetTrash)
	case *metapb.SubtreeCommand_Restore:
		return eachRoute(op.Restore, func(r *metapb.Route, first bool) *metapb.Response {
			return s.undelete.restore(t, v, top.Inode, r, first)
		})
	case *metapb.SubtreeCommand_Forget:
		return eachRoute(op.Forget, func(r *metapb.Route, first bool) *metapb.Response {
			return s.undelete.forget(t, v, top, r, first, admin)
		})
	case *metapb.SubtreeCommand_OpenStream:
		return s.streams.open(t, v, top, op.OpenStream, admin)
	case *metapb.SubtreeCommand_CreateSnapshot:
		return s.snapshots.create(t, v, top, op.CreateSnapshot, admin)
	case *metapb.SubtreeCommand_RemoveSnapshot:
		return s.snapshots.remove(t, v, top, op.RemoveSnapshot, admin)
	case *metapb.SubtreeCommand_SnapshotRule:
		return s.snapshots.setRule(t, v, top, cmd)
	case *metapb.SubtreeCommand_SpareSnapshot:
		s.snapshots.spare(t, top.Inode)
		return &metapb.Response{}
	case *metapb.SubtreeCommand_SetPolicy:
		return s.setPolicy(t, top, op.SetPolicy)
	case *metapb.SubtreeCommand_TakeStock:
		return s.stock.cloneWanted(t, v, top, op.TakeStock)
	case *metapb.SubtreeCommand_AddStock:
		return s.stock.add(t, v, top, op.AddStock)
	}
	return unknownSubtreeOp()
}

// eachRoute calls do for each route, and collects the outcomes. do returns nil on success. If a delegation is in the
// way, or the route needs another Raft group, the command ends early. If that happens at the first route, the answer
// says what is needed.
func eachRoute(routes *metapb.Routes, do func(r *metapb.Route, first bool) *metapb.Response) *metapb.Response {
	rep := &metapb.SubtreeReply{}
	for i, r := range routes.GetAll()[:min(len(routes.GetAll()), maxRoutes)] {
		no := do(r, i == 0)
		if ends := no.GetDelegated() != 0 || no.GetAwaits() != 0 || no.GetSubtree() != nil; ends && i == 0 {
			return no
		} else if ends {
			break
		}
		rep.Outcomes = append(rep.Outcomes, no.GetStatus())
	}
	return &metapb.Response{Subtree: rep}
}

func namesOf(r *metapb.Route) [][]byte { return bytes.Split(r.GetPath(), []byte("/")) }

// recallFirst checks whether a delegation must be recalled before a command can change a name of n in dir. It returns
// the answer that triggers the recall, or nil.
func (g *grants) recallFirst(t *Tx, dir, n *Inode) *metapb.Response {
	held := g.inTheWay(t, 0, dir.Inode)
	if held == 0 && !n.IsDir() && n.Nlink > 0 {
		held = g.inTheWay(t, 0, n.CoveredBy())
	}
	if held == 0 {
		return nil
	}
	return &metapb.Response{Delegated: uint64(held)}
}

// noAccount refuses a directory for a trash, a rule or a snapshot, unless it has an account of its own. The root
// stands for all files without one.
func noAccount(dir *Inode) *metapb.Response {
	if dir.Account == dir.Inode || dir.Inode == rfs.RootInode {
		return nil
	}
	return metapb.Refuse(wire.StatusInvalid, "it has no quota of its own: an admin gives it one, without limits, by `rfs quota set DIR`")
}

// longestTime bounds the lengths of time in settings, so that no sum of times overflows.
const longestTime = int64(20 * 365 * 24 * time.Hour)

func badTime(length int64) *metapb.Response {
	if length >= 0 && length <= longestTime {
		return nil
	}
	return metapb.Refuse(wire.StatusInvalid, "a time of %v: want 0 to 20 years", time.Duration(length))
}

func (s *Machine) setTrash(t *Tx, v visitor, dir *Inode, op *metapb.SetTrash) *metapb.Response {
	if !v.ActsAsOwner(&dir.Attr) {
		return metapb.Refuse(wire.StatusPermission, "only the owner of the directory, or an admin, sets its trash")
	}
	if no := cmp.Or(badTime(op.GetKeep()), s.aging.wrongClock(t)); no != nil {
		return no
	}
	if op.GetKeep() > 0 {
		if no := noAccount(dir); no != nil {
			return no
		}
		s.trash.startClock(t)
		s.trash.set(t, dir.Inode, op.GetKeep())
		return &metapb.Response{}
	}
	bin := s.trash.bins[dir.Inode]
	switch {
	case bin == nil || bin.GetOff():
		return metapb.Refuse(wire.StatusNotFound, "it has no trash of its own")
	case s.aging.needsTrash(t, dir.Inode):
		return metapb.Refuse(wire.StatusInvalid, "a purge puts old files into this trash: end that first (rfs purge set DIR --older 0)")
	}
	s.trash.set(t, dir.Inode, 0)
	return &metapb.Response{}
}

// tick advances the aging clock, and drops unused trashes and expired streams.
func (s *Machine) tick(t *Tx, op *metapb.Tick) *metapb.Response {
	s.aging.tick(t, op.GetElapsed())
	s.trash.dropIdle(t)
	s.streams.dropEnded(t)
	return &metapb.Response{}
}

// Upkeep is what the leader needs to free the trash, purge old files and end streams.
type Upkeep struct {
	Now     int64         // the last reading of the clock by which files get old
	Paused  time.Duration // how much longer the purge is paused after a jump of that clock
	Trash   []*metapb.Trash
	Rules   []*metapb.AgeRule // in a further Raft group, one for its root stands for all that its tops inherit
	Streams int
}

// Upkeep returns the present Upkeep. The caller may keep all of it.
func (s *Machine) Upkeep() Upkeep {
	s.mu.RLock()
	defer s.mu.RUnlock()
	rules := clonesOf(s.aging.rules)
	if older := s.lineage.leastAge(); older > 0 {
		rules = append(rules, &metapb.AgeRule{Account: uint64(rfs.RootInode), Older: older})
	}
	return Upkeep{s.trash.clock.last, time.Duration(s.trash.clock.owed), clonesOf(s.trash.bins), rules, len(s.streams.byAccount)}
}
