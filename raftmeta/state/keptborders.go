package state

import (
	"cmp"
	"math"

	"rfs"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Ghosts stay in the Raft group of their directory. So a trash has a part in each group in which names below it were
// removed: a bin with the settings that the tops there have inherited, which ends when it is empty.
//
// A removed border leaves a ghost in both groups. That of the top is the real one, and expires as any other. That of
// the stub only keeps the name, in a bin of its own that waits for the top's group:
//
//	             parent's group                                   top's group
//	rmdir        ---- Intent.rmdir -----------------------------> ghost in the group's root
//	             ghost of the stub <---- its attributes, under the number that a restore will give it
//	restore      the stub is back under that number
//	             ---- Undelete ---------------------------------> so is the top
//	expiry       the ghost of the stub goes <---- Notice -------- the ghost of the top is freed
//
// A route that leads beyond a stub is handed to the top's group by the client (metapb.Crossing).

// numberAt returns a number for a ghost, from next on. Clients order the ghosts of all groups by their numbers, so these
// follow the time, and differ by the group.
func numberAt(now int64, next uint64, group uint32) uint64 {
	const groups = 1 << 8
	return max(uint64(now), next+groups-1)/groups*groups + uint64(group%groups)
}

// partOf returns this group's bin for a result of around.
func (tr *trash) partOf(t *Tx, of *metapb.Trash) *metapb.Trash {
	origin := originOf(of)
	if bin := tr.bins[cmp.Or(tr.moved[origin], origin)]; !hasEnded(bin) {
		return bin
	}
	return tr.begin(t, &metapb.Trash{Account: uint64(cmp.Or(tr.moved[origin], origin)), Keep: of.GetKeep(), Protected: of.GetProtected()})
}

// begin adds a bin that ends with its last ghost.
func (tr *trash) begin(t *Tx, bin *metapb.Trash) *metapb.Trash {
	tr.startClock(t)
	bin.Off, bin.Origin = true, tr.bins[rfs.InodeID(bin.GetAccount())].GetOrigin()
	tr.bins[rfs.InodeID(bin.GetAccount())], t.effects.Queued = bin, true
	return bin
}

// follow gives this group's parts of the trashes above a top their present settings.
func (tr *trash) follow(t *Tx, from *grouppb.Inherited) {
	for _, of := range from.GetTrashes() {
		account := originOf(of)
		if bin := tr.bins[account]; !hasEnded(bin) && !tr.cluster.groups.owns(account) {
			bin.Keep, bin.Protected = of.GetKeep(), of.GetProtected()
			tr.changed[account], t.effects.Queued = struct{}{}, true
		}
	}
}

// trashedTop returns a top in the trash and its ghost, or nil.
func (t *Tx) trashedTop(ino rfs.InodeID) (*ghost, *Inode) {
	n, err := t.removedTop(ino)
	if t.fail(err); n == nil {
		return nil, nil
	}
	for _, g := range t.ghostsIn(rfs.RootInode, cookieOf(nameOfTop(ino)), 4) { // hardly two names have one hash
		if g.inode == ino {
			return &g, n
		}
	}
	return nil, nil
}

// removedTop returns a top in the trash, or nil.
func (r reader) removedTop(ino rfs.InodeID) (*Inode, error) {
	n, err := r.anyNode(ino)
	if n == nil || !n.isTop() || n.ext.ghosts == 0 {
		return nil, err
	}
	return n, err
}

// reachesOut reports whether other groups may have files or ghosts at or below a directory.
func (r reader) reachesOut(gs groups, dir rfs.InodeID) (has bool, _ error) {
	if !gs.several() || !gs.owns(dir) {
		return gs.several(), nil
	}
	known := map[rfs.InodeID]*pathNode{}
	err := r.scan(keyOf(r.half, kStub), nil, func(k, _ []byte) (bool, error) {
		n, err := r.anyNode(inoAt(k))
		if n == nil || err != nil {
			return true, err
		}
		at, err := r.pathOrNearest(n.Parent, known)
		has = at.isWithin(dir)
		return !has, err
	})
	return has, err
}

// partOfTrash answers with the bin in which this group has the ghosts of a trash, if it has one.
func (r reader) partOfTrash(of *metapb.Trash) (*metapb.Response, error) {
	for _, account := range [...]rfs.InodeID{rfs.InodeID(of.GetAccount()), originOf(of)} {
		bin := new(metapb.Trash)
		if has, err := r.message(keyOf(r.half, kBin).ino(account), bin); has || err != nil {
			return &metapb.Response{Subtree: &metapb.SubtreeReply{Trash: bin}}, err
		}
	}
	return &metapb.Response{}, nil
}

// describeRemoved returns the answer to the rmdir of a top that is gone.
func (bs *borders) describeRemoved(t *Tx, ino rfs.InodeID) *metapb.Response {
	g, n := t.trashedTop(ino)
	if g == nil {
		return &metapb.Response{}
	}
	from := t.inherited(ino)
	if from.GetReturnsAs() == 0 {
		from.ReturnsAs, from.Rules = bs.cluster.newInodes(1), nil
		t.lineage.putTop(t, ino, from)
	}
	a := &metapb.Attr{Inode: from.GetReturnsAs(), Mode: n.Mode, Uid: n.UID, Gid: n.GID, Mtime: n.Mtime, Ctime: g.time}
	if t.settingsIn(g).GetAccount() {
		a.Account = a.GetInode()
	}
	return &metapb.Response{Attr: a}
}

// noteKept gives a stub the result of describeRemoved, which may be nil. The caller stores n.
func (t *Tx) noteKept(n *Inode, top *metapb.Attr) {
	if x := t.stub(n.Inode); top != nil && !x.GetFreed() {
		n.Mode, n.UID, n.GID, n.Mtime = top.GetMode(), top.GetUid(), top.GetGid(), top.GetMtime()
		x.ReturnsAs, x.OwnAccount = top.GetInode(), top.GetAccount() == top.GetInode()
		t.setStub(n.Inode, x)
	}
}

// binForStub returns a new bin for the ghost of a stub, or nil if its top is not in the trash. Removed directories
// above the stub join that bin when their own time is over.
func (tr *trash) binForStub(t *Tx, n *Inode) *metapb.Trash {
	x := t.stub(n.Inode)
	if x.GetReturnsAs() == 0 || x.GetFreed() {
		return nil
	}
	x.Bin = tr.cluster.newInodes(1)
	t.setStub(n.Inode, x)
	return tr.begin(t, &metapb.Trash{Account: x.GetBin(), Keep: math.MaxInt64, Border: true})
}

// release lets the ghosts expire that have waited with the ghost of a stub.
func (tr *trash) release(t *Tx, account rfs.InodeID) {
	if bin := tr.bins[account]; bin.GetBorder() {
		bin.Keep, bin.Border = 1, false
		tr.changed[account], t.effects.Queued = struct{}{}, true
	}
}

// notify tells the stub of a top of a change.
func (is *intents) notify(t *Tx, op *grouppb.Notice) {
	to := t.inherited(rfs.InodeID(op.GetTop())).GetGroup()
	is.put(t, &grouppb.Intent{Id: is.cluster.newInodes(1), Group: to, Kind: &grouppb.Intent_Notice{Notice: op}})
}

// notice carries out the Notice of the intent id. Those for one stub may overtake each other.
func (bs *borders) notice(t *Tx, id uint64, op *grouppb.Notice) {
	n := t.readAnyNode(rfs.InodeID(op.GetTop()))
	if n == nil || !n.isStub() {
		return
	}
	x := t.stub(n.Inode)
	if op.GetFreed() {
		x.Freed = true
	} else if id > x.GetNoticed() {
		x.Noticed, x.OwnAccount = id, op.GetOwnAccount()
	}
	t.setStub(n.Inode, x)
	if t.listStub(n); x.GetFreed() {
		bs.freeStub(t, n)
	}
}

// freeStub frees the ghost of a stub, if it has one.
func (bs *borders) freeStub(t *Tx, n *Inode) {
	bin := bs.names.trash.bins[rfs.InodeID(t.stub(n.Inode).GetBin())]
	if bin.GetFiles() == 0 {
		return
	}
	for _, k := range t.oldest(bin, 1) {
		if g := t.readGhost(k); g != nil && g.inode == n.Inode {
			bs.names.dropGhost(t, g, n)
		}
	}
}

// removeGhosts is removeAll for a top in the trash.
func (bs *borders) removeGhosts(t *Tx, ino rfs.InodeID) {
	if g, n := t.trashedTop(ino); g != nil {
		bs.names.trash.removeGhost(t, g, n)
		t.putQuietly(n)
		bs.jobs.putJob(t, &metapb.Job{Inode: uint64(ino), Uid: n.UID, Gid: n.GID, Ended: true})
		bs.jobs.putRemoved(t, ino, ino, atGhosts)
		t.effects.Queued = true
	}
}

// crossAt returns the answer for a route that goes on beyond a stub, after its first names.
func (u *undelete) crossAt(stub *Inode, names int) *metapb.Response {
	if id := u.names.intents.removing[stub.Inode]; id != 0 {
		return &metapb.Response{Awaits: id}
	}
	return &metapb.Response{Subtree: &metapb.SubtreeReply{Crossing: &metapb.Crossing{Top: uint64(stub.Inode), Names: uint32(names)}}}
}

// sendAgain ends a command before a route that has to wait for another group. Only the first route may.
var sendAgain = &metapb.Response{Awaits: math.MaxUint64}

// forgetStub has the top of a removed stub freed. The command waits for that.
func (u *undelete) forgetStub(t *Tx, n *Inode, first, admin bool) *metapb.Response {
	if !first {
		return sendAgain
	}
	op := &grouppb.Undelete{Top: uint64(n.Inode), Admin: admin, Last: true}
	return u.names.intents.await(t, &grouppb.Intent{Group: n.group(), Kind: &grouppb.Intent_Undelete{Undelete: op}})
}

// reviveStub is revive for the ghost of a stub. The command then waits for the top.
func (u *undelete) reviveStub(t *Tx, v visitor, from, dir *Inode, g *ghost, n *Inode, first, last bool) *metapb.Response {
	if !first {
		return sendAgain
	}
	if no := u.catalog.mayDivide(dir.Account); no != nil && !t.stub(n.Inode).GetOwnAccount() {
		return no
	}
	op := &grouppb.Undelete{Top: uint64(n.Inode), Last: last}
	if no := u.revive(t, v, from, dir, g, n); no != nil {
		return no
	}
	op.Inherited = u.names.inheritedIn(t, dir, g.name, n.Inode)
	return u.names.intents.await(t, &grouppb.Intent{Group: n.group(), Kind: &grouppb.Intent_Undelete{Undelete: op}})
}

// undeleteTop restores or frees a top in the trash. It has been restored if its new number exists.
func (bs *borders) undeleteTop(t *Tx, op *grouppb.Undelete) *metapb.Response {
	g, n := t.trashedTop(rfs.InodeID(op.GetTop()))
	from := op.GetInherited()
	switch {
	case from == nil && g != nil:
		return cmp.Or(bs.undelete.forgetGhost(t, g, n, op.GetAdmin()), &metapb.Response{})
	case from == nil || t.readAnyNode(rfs.InodeID(from.GetTop())) != nil:
		return &metapb.Response{}
	case g == nil || t.inherited(n.Inode).GetReturnsAs() != from.GetTop():
		return metapb.Refused(wire.StatusNotFound)
	}
	bs.names.trash.removeGhost(t, g, n)
	n.ext.trashed = false // so that no Notice says that it was freed
	bs.undelete.renumber(t, n, rfs.InodeID(from.GetTop()))
	n.Nlink, n.Ctime, n.Account = 2, t.now, 0
	if !t.settingsIn(g).GetAccount() {
		n.Account = bs.accounts.openBranch(t, from)
	}
	bs.undelete.restoreSettings(t, g, n)
	bs.putTop(t, n, from)
	return &metapb.Response{}
}

// finishUndelete answers the Restore or Forget whose first route has waited for a top. cmd may be nil.
func (s *Machine) finishUndelete(t *Tx, cmd *metapb.Command, in *grouppb.Intent, answer *metapb.Response) (wait *metapb.Response) {
	op, ok := in.GetUndelete(), answer.GetStatus() == 0
	ino := cmp.Or(busyStub(in), rfs.InodeID(op.GetTop()))
	switch n := t.readAnyNode(ino); {
	case op.GetInherited() == nil:
		if ok && n != nil {
			s.borders.freeStub(t, n)
		}
	case !ok:
		if wait = s.finishRmdir(t, nil, ino, nil); wait != nil {
			return wait
		}
	case n == nil: // its space has ended, and the intent for that may have come too early
		s.intents.removeAll(t, ino, in.GetGroup())
	default:
		t.effects.Stubs = append(t.effects.Stubs, ino)
	}
	if rep := new(metapb.SubtreeReply); cmd != nil {
		if op.GetLast() || !ok { // else the client sends the route again
			rep.Outcomes = []uint32{answer.GetStatus()}
		}
		s.answers.remember(t, cmd, &metapb.Response{Subtree: rep})
	}
	return nil
}
