package state

import (
	"cmp"
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// borders carries out the intents of other groups (intents.go), and keeps what its tops inherit.
//
// An intent may arrive any number of times, and late. The group remembers which top it has made for each, until the
// sender says that it has finished all intents up to that one. It refuses these from then on.
type borders struct {
	cluster  *cluster
	grants   *grants
	accounts *accounts
	intents  *intents
	names    *names
	jobs     *jobs
	undelete *undelete
}

func topKey(half byte, top rfs.InodeID) key { return keyOf(half, kTop).ino(top) }

// nameOfTop returns a top's name in the root of its group.
func nameOfTop(top rfs.InodeID) []byte { return []byte(top.String()) }

func (bs *borders) deliver(t *Tx, op *grouppb.Delivery) *metapb.Response {
	in, from := op.GetIntent(), bs.intents.sender(op.GetFrom())
	made := keyOf(t.half, kMade).u32(op.GetFrom())
	if in.GetId() < from.GetSettledBelow() {
		return metapb.Refuse(wire.StatusStale, "group %d has finished intent %x", op.GetFrom(), in.GetId())
	}
	if op.GetSettledBelow() > from.GetSettledBelow() {
		t.fail(t.scan(made, made.clone().u64(from.GetSettledBelow()), func(k, _ []byte) (bool, error) {
			settled := binary.BigEndian.Uint64(k[4:]) < op.GetSettledBelow()
			if settled {
				t.del(keyOf(t.half, kMade).bytes(k))
			}
			return settled, nil
		}))
		from.SettledBelow = op.GetSettledBelow()
		bs.intents.putSender(t, op.GetFrom(), from)
	}
	switch kind := in.GetKind().(type) {
	case *grouppb.Intent_Make:
		return bs.makeOnce(t, made.clone().u64(in.GetId()), kind.Make)
	case *grouppb.Intent_Rmdir:
		return bs.rmdirOnce(t, made.clone().u64(in.GetId()), rfs.InodeID(kind.Rmdir))
	case *grouppb.Intent_RemoveAll:
		bs.removeAll(t, rfs.InodeID(kind.RemoveAll))
		return &metapb.Response{}
	case *grouppb.Intent_Undelete:
		return bs.undeleteTop(t, kind.Undelete)
	case *grouppb.Intent_Notice:
		bs.notice(t, in.GetId(), kind.Notice)
		return &metapb.Response{}
	}
	return metapb.Refuse(wire.StatusUnknownOp, "an intent that this version does not know: upgrade this replica")
}

// makeOnce stores its answer under the key k, a refusal too. Otherwise a late delivery could make a top after the
// sender has given up.
func (bs *borders) makeOnce(t *Tx, k key, mk *grouppb.Make) *metapb.Response {
	rep := new(metapb.Response)
	if v := t.read(k); v != nil {
		t.fail(decodeMessage(v, rep))
		return rep
	}
	if rep = bs.makeTop(t, mk); rep.GetDelegated() == 0 && rep.GetStatus() != uint32(wire.StatusWouldBlock) {
		t.setMessage(k, rep)
	}
	return rep
}

func (bs *borders) makeTop(t *Tx, mk *grouppb.Make) *metapb.Response {
	parent, op, from := &Inode{Attr: attr.FromPB(mk.GetParent())}, mk.GetOp(), mk.GetInherited()
	if no := bs.cluster.refuseClosed(parent.Layout.Pool); no != nil {
		return no
	}
	switch pool := parent.Layout.Pool; {
	case bs.cluster.groups.self.GetClosed():
		return metapb.Refuse(wire.StatusNotFound, "metadata group %d has been drained", bs.cluster.groups.number())
	case pool != 0 && bs.cluster.cmap.Pool(pool) == nil:
		return metapb.Refuse(wire.StatusWouldBlock, "metadata group %d has not heard of pool %d yet", bs.cluster.groups.number(), pool)
	case from.GetOuter() == 0:
		return metapb.Refused(wire.StatusInvalid)
	}
	if parent.Inode, parent.Account = rfs.RootInode, 0; mk.GetLimit() == nil {
		parent.Account = bs.accounts.openBranch(t, from)
	}
	if no := bs.accounts.allowsNew(t, parent, op); no != nil {
		return no
	}
	t.now = mk.GetTime()
	ino := rfs.InodeID(bs.cluster.newInodes(1))
	n := &Inode{plain: true, role: roleOf(op.GetBirth())}
	n.Attr = attr.New(&parent.Attr, ino, attr.TypeDir|op.GetMode()&^attr.TypeMask, op.GetUid(), op.GetGid(), t.now)
	n.Outer = rfs.InodeID(from.GetOuter())
	def, _ := attr.DecodeACL(mk.GetDefaultAcl())
	t.inheritFrom(def, n, op.GetUmask())
	if mk.GetLimit() != nil {
		bs.accounts.open(t, n, attr.QuotaFromPB(mk.GetLimit()))
	}
	bs.cluster.counters.Inodes++
	bs.putTop(t, n, from)
	return t.answerWith(n)
}

// putTop names a top in the root of its group, and stores it.
func (bs *borders) putTop(t *Tx, n *Inode, from *grouppb.Inherited) {
	root := t.readNode(rfs.RootInode)
	root.Nlink++
	t.putEntry(root.Inode, t.findEntry(root.Inode, nameOfTop(n.Inode)), nameOfTop(n.Inode), n)
	t.touchDir(root, 1)
	from = proto.CloneOf(from)
	from.Top = uint64(n.Inode)
	for _, x := range from.GetStreams() { // the sender may not have known the number
		if len(x.GetDirs()) > 0 {
			x.Dirs[len(x.Dirs)-1] = from.GetTop()
		}
	}
	bs.inherit(t, n, from)
}

// top returns a top that has not been removed, or nil.
func (t *Tx) top(ino rfs.InodeID) *Inode {
	if n := t.readNode(ino); n != nil && n.isTop() && n.Parent == rfs.RootInode {
		return n
	}
	return nil
}

// rmdirOnce stores under the key k that a top was not empty. Otherwise a late delivery could remove it.
func (bs *borders) rmdirOnce(t *Tx, k key, ino rfs.InodeID) *metapb.Response {
	if t.read(k) != nil {
		return metapb.Refused(wire.StatusNotEmpty)
	}
	rep := bs.rmdir(t, ino)
	if rep.GetStatus() == uint32(wire.StatusNotEmpty) && bs.cluster.has(placement.Version9) {
		t.setMessage(k, rep)
	}
	return rep
}

// rmdir succeeds if the top is gone already. The answer has its attributes if it is in the trash (keptborders.go).
func (bs *borders) rmdir(t *Tx, ino rfs.InodeID) *metapb.Response {
	if t.top(ino) == nil {
		return bs.describeRemoved(t, ino)
	}
	if held := bs.grants.inTheWay(t, 0, ino); held != 0 {
		return &metapb.Response{Delegated: uint64(held)}
	}
	if rep := bs.names.unlink(t, &metapb.Unlink{Parent: uint64(rfs.RootInode), Name: nameOfTop(ino), Dir: true}); rep.GetStatus() != 0 {
		return rep
	}
	return bs.describeRemoved(t, ino)
}

// removeAll treats a top like the directory of a space that has ended.
func (bs *borders) removeAll(t *Tx, ino rfs.InodeID) {
	n := t.top(ino)
	if n == nil {
		bs.removeGhosts(t, ino)
		return
	}
	root := t.readNode(rfs.RootInode)
	t.delEntry(root.Inode, t.findEntry(root.Inode, nameOfTop(ino)))
	root.Nlink--
	t.touchDir(root, -1)
	bs.jobs.putJob(t, &metapb.Job{Inode: uint64(ino), Label: t.inherited(ino).GetJob(), Uid: n.UID, Gid: n.GID, Ended: true})
	bs.jobs.detach(t, ino, n)
}

// inherited returns what a top has from the directories above it.
func (t *Tx) inherited(top rfs.InodeID) *grouppb.Inherited {
	from := new(grouppb.Inherited)
	_, err := t.message(topKey(t.half, top), from)
	t.fail(err)
	return from
}

func (bs *borders) inheritAll(t *Tx, op *grouppb.Inheritance) *metapb.Response {
	group := op.GetStamp().GetFrom()
	sender := bs.intents.sender(group)
	if op.GetStamp().IsBefore(sender.GetInherited()) {
		return metapb.Refused(wire.StatusStale)
	}
	sender.Inherited = op.GetStamp()
	bs.intents.putSender(t, group, sender)
	for _, from := range op.GetAll() {
		n := t.top(rfs.InodeID(from.GetTop()))
		if n == nil {
			bs.names.trash.follow(t, from) // it may be in the trash
		}
		if n == nil || from.GetOuter() == 0 {
			continue
		}
		moves := n.Account != n.Inode && uint64(n.Account) != from.GetAccount()
		renamed := from.GetRenamed() != 0 && from.GetRenamed() != t.inherited(n.Inode).GetRenamed()
		changes := moves || renamed || uint64(n.Outer) != from.GetOuter()
		if held := bs.grants.inTheWay(t, 0, n.Inode); held != 0 && changes {
			return &metapb.Response{Delegated: uint64(held)}
		}
		if moves {
			bs.accounts.assign(t, n, bs.accounts.openBranch(t, from))
		}
		if renamed {
			n.Ctime = max(n.Ctime+1, from.GetRenamed())
		}
		if changes || from.GetUntil() != t.inherited(n.Inode).GetUntil() {
			bs.inherit(t, n, proto.CloneOf(from))
		} else {
			bs.inheritSettings(t, proto.CloneOf(from))
		}
	}
	return &metapb.Response{}
}

// inherit stores a top with what it has from the directories above it.
func (bs *borders) inherit(t *Tx, n *Inode, from *grouppb.Inherited) {
	n.Outer = rfs.InodeID(from.GetOuter())
	if from.GetUntil() != t.inherited(n.Inode).GetUntil() {
		t.putExpiry(n, &metapb.Job{Until: from.GetUntil()})
	} else {
		t.putNode(n)
	}
	bs.inheritSettings(t, from)
}

// inheritSettings stores the record of a top, and keeps from.
func (bs *borders) inheritSettings(t *Tx, from *grouppb.Inherited) {
	top := rfs.InodeID(from.GetTop())
	old := t.inherited(top)
	bs.undelete.aging.follow(t, old, from)
	bs.names.trash.follow(t, from)
	bs.names.streams.follow(t, from)
	if !proto.Equal(from, old) {
		t.lineage.putTop(t, top, from)
	}
}

// Stubs returns the numbers of all stubs.
func (s groupView) Stubs() (all []rfs.InodeID, err error) {
	v := s.View()
	defer v.Close()
	err = v.scan(keyOf(v.half, kStub), nil, func(k, _ []byte) (bool, error) {
		all = append(all, inoAt(k))
		return true, nil
	})
	return all, err
}

// Keeps answers a grouppb.Query_Keeps. One command replaces an intent by a stub or by another intent, so a top that exists
// before and after "not found" has lost its name.
func (s groupView) Keeps(top *metapb.Attr) *metapb.Response {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, in := range s.intents.all {
		if in.GetRemoveAll() == top.GetInode() || in.GetMake() != nil && in.GetMake().GetTime() == top.GetBtime() {
			return &metapb.Response{}
		}
	}
	v := s.view()
	defer v.Close()
	if stub, err := v.anyNode(rfs.InodeID(top.GetInode())); err != nil {
		return metapb.Refuse(wire.StatusUnavailable, "%v", err)
	} else if stub == nil {
		return metapb.Refused(wire.StatusNotFound)
	}
	return &metapb.Response{}
}

// adopt names a top in the first group.
func (bs *borders) adopt(t *Tx, op *grouppb.Adoption) *metapb.Response {
	top := rfs.InodeID(op.GetTop().GetInode())
	d, p, st := t.vacant(op.GetDir(), op.GetName())
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case bs.cluster.groups.owns(top) || op.GetTop().GetMode()&attr.TypeMask != attr.TypeDir || t.readAnyNode(top) != nil:
		return metapb.Refuse(wire.StatusInvalid, "%v is no directory of another group, or has a name", top)
	}
	if held := bs.grants.inTheWay(t, 0, d.Inode); held != 0 {
		return &metapb.Response{Delegated: uint64(held)}
	}
	bs.names.putStub(t, d, p, op.GetName(), &birth{op.GetTop(), route.GroupIn(bs.cluster.groups.table, top)})
	return &metapb.Response{}
}

// finish ends an intent with the other group's answer, and answers the command that waits for it.
func (s *Machine) finish(t *Tx, op *grouppb.Finish) *metapb.Response {
	in, answer := s.intents.all[op.GetId()], op.GetAnswer()
	if in == nil {
		return &metapb.Response{}
	}
	// The client may have withdrawn its command, or died.
	cmd := proto.CloneOf(in.GetRequest())
	if id := rfs.SessionID(cmd.GetSession()); cmd != nil && (s.answers.answered(cmd) != nil || id != 0 && s.sessions.live[id] == nil) {
		cmd = nil
	}
	var wait *metapb.Response
	switch s.intents.finishing = in.GetId(); {
	case in.GetUndelete() != nil:
		wait = s.finishUndelete(t, cmd, in, answer)
	case answer.GetStatus() != 0 && cmd != nil:
		s.answers.remember(t, cmd, &metapb.Response{Status: answer.GetStatus(), Detail: answer.GetDetail()})
	case answer.GetStatus() != 0:
	case in.GetMake() != nil:
		wait = s.finishMake(t, cmd, &birth{answer.GetAttr(), in.GetGroup()})
	case in.GetRmdir() != 0:
		wait = s.finishRmdir(t, cmp.Or(cmd, abandoned(t, in)), rfs.InodeID(in.GetRmdir()), answer.GetAttr())
	}
	if s.intents.finishing = 0; wait != nil {
		return wait
	}
	s.intents.drop(t, in)
	return &metapb.Response{}
}

// abandoned returns the rename of an intent as a command of the service's own, or nil for another command. Its client
// has gone, but the directory that it replaces is gone too, and a rename happens as a whole or not at all.
func abandoned(t *Tx, in *grouppb.Intent) *metapb.Command {
	op := in.GetRequest().GetRename()
	if op == nil {
		return nil
	}
	return &metapb.Command{Time: t.now, Op: &metapb.Command_Rename{Rename: op}}
}

// finishMake has the top removed again if the command no longer needs it, or fails. cmd may be nil.
func (s *Machine) finishMake(t *Tx, cmd *metapb.Command, born *birth) (wait *metapb.Response) {
	s.intents.born = born
	if wait = s.runAgain(t, cmd); wait == nil && s.intents.born != nil {
		s.intents.removeAll(t, rfs.InodeID(born.top.GetInode()), born.group)
	}
	s.intents.born = nil
	return wait
}

// finishRmdir removes the stub of a top that is gone, even if the command no longer does. cmd may be nil. kept is nil
// unless the top is in the trash.
func (s *Machine) finishRmdir(t *Tx, cmd *metapb.Command, ino rfs.InodeID, kept *metapb.Attr) (wait *metapb.Response) {
	if n := t.readNode(ino); n != nil {
		n.Size = 0
		t.noteKept(n, kept)
		t.putQuietly(n)
	}
	if wait = s.runAgain(t, cmd); wait != nil {
		return wait
	}
	n := t.readNode(ino)
	if n == nil || n.Nlink == 0 {
		return nil
	}
	dir, name, err := t.nameOf(n)
	t.fail(err)
	op := &metapb.Unlink{Parent: uint64(dir), Name: name, Dir: true, Inode: uint64(ino)}
	return s.runAgain(t, &metapb.Command{Time: t.now, Op: &metapb.Command_Unlink{Unlink: op}})
}

// runAgain carries out a command that has waited for an intent, and stores its answer. If the command has to wait once
// more, runAgain returns what for, with the session that need not be recalled. It does nothing for nil.
func (s *Machine) runAgain(t *Tx, cmd *metapb.Command) (wait *metapb.Response) {
	if cmd == nil {
		return nil
	}
	outer, now := t.cmd, t.now
	defer func() { t.cmd, t.now, t.session = outer, now, 0 }()
	cmd = withPassed(cmd, outer)
	t.cmd, t.session = cmd, rfs.SessionID(cmd.GetSession())
	if p := s.pauses.inTheWay(t, cmd); p != nil {
		return &metapb.Response{Paused: p.GetObject()}
	}
	if dir := s.delegatedCommand(t, cmd, false); dir != 0 {
		return &metapb.Response{Delegated: uint64(dir), Session: cmd.GetSession(), ForSpace: t.waitsForJobsDir(cmd, dir)}
	}
	// If the command meets another border now, it has a new intent. If it lacks room, the client's resend gets that.
	if rep := s.step(t, cmd); !isTriedAgain(cmd, rep) && cmd.GetNonce() != 0 {
		s.answers.remember(t, cmd, rep)
	}
	return nil
}
