package state

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A directory that is born in another group than its parent is a border. It has one number, and an inode under that
// number in both groups:
//
//	parent's group                              its own group
//	entry "4711" -> stub   - - - - - - - - ->   top <- an entry in that group's root, which no client sees
//	                                             |
//	                                            all below it
//
// The stub only holds the name. It counts as one entry long, so that nothing takes it for an empty directory.
//
// Making or removing a border changes both groups. The parent's group stores an intent, and answers the command with
// Response.Awaits. Its leader delivers the intent until the other group answers, and proposes that answer. The command
// then runs a second time, and only that run changes the name (borders.go). So a name never leads to a top that was not
// made, and a leader may die at any step.

// A role is the part that a directory plays at a border. A top has Attr.Outer instead. Both follow a stored directory:
//
//	role 4 | outer 8, if not 0
type role uint32

const (
	spread role = 1 // the directories that are made in it are born in different groups
	stub   role = 2 // plus the top's group times 4
)

func roleOf(b *metapb.Birth) role {
	if b.GetSpread() {
		return spread
	}
	return 0
}

func (n *Inode) isStub() bool  { return n.role&stub != 0 }
func (n *Inode) isTop() bool   { return n.Outer != 0 }
func (n *Inode) group() uint32 { return uint32(n.role >> 2) }

// IsStub reports whether the inode only holds the name of a directory in another group.
func (n *Inode) IsStub() bool { return n.isStub() }

func (n *Inode) appendRole(b []byte) []byte {
	if n.role == 0 && n.Outer == 0 {
		return b
	}
	if b = binary.LittleEndian.AppendUint32(b, uint32(n.role)); n.Outer != 0 {
		b = binary.LittleEndian.AppendUint64(b, uint64(n.Outer))
	}
	return b
}

// decodeRole reports whether b is a result of appendRole.
func (n *Inode) decodeRole(b []byte) bool {
	if len(b) != 4 && len(b) != 12 {
		return false
	}
	if n.role = role(binary.LittleEndian.Uint32(b)); len(b) == 4 {
		return n.role != 0
	}
	n.Outer = rfs.InodeID(binary.LittleEndian.Uint64(b[4:]))
	return n.Outer != 0
}

// intents owns the work that this group has to get done in others, and what it knows of those that send it work.
type intents struct {
	*store
	cluster *cluster

	all      map[uint64]*grouppb.Intent // replaced and never changed, so readers may keep them
	awaited  map[RequestID]uint64
	removing map[rfs.InodeID]uint64 // the stubs with an rmdir or a restore under way, and the directories that will replace them
	senders  map[uint32]*grouppb.Sender

	born      *birth // set during the second run of a command, until it has used the top
	finishing uint64 // the intent whose command has its second run
}

// A birth is a top that another group has made.
type birth struct {
	top   *metapb.Attr
	group uint32
}

func (is *intents) load(r reader) error {
	is.all, is.awaited, is.removing = map[uint64]*grouppb.Intent{}, map[RequestID]uint64{}, map[rfs.InodeID]uint64{}
	is.senders = map[uint32]*grouppb.Sender{}
	return r.loadAll(loader{kIntent, func(_, v []byte) error {
		in := new(grouppb.Intent)
		err := decodeMessage(v, in)
		is.note(in)
		return err
	}}, loader{kSender, func(k, v []byte) error {
		from := new(grouppb.Sender)
		is.senders[binary.BigEndian.Uint32(k)] = from
		return decodeMessage(v, from)
	}})
}

func requestOf(in *grouppb.Intent) RequestID {
	return RequestID{in.GetRequest().GetNonce(), in.GetRequest().GetSeq()}
}

func (is *intents) note(in *grouppb.Intent) {
	if is.all[in.GetId()] = in; in.GetRequest() != nil {
		is.awaited[requestOf(in)] = in.GetId()
	}
	if top := busyStub(in); top != 0 {
		is.removing[top] = in.GetId()
	}
	if moved := in.GetRequest().GetRename().GetInode(); moved != 0 {
		is.removing[rfs.InodeID(moved)] = in.GetId()
	}
}

// busyStub returns the stub whose top an intent removes or restores, or 0.
func busyStub(in *grouppb.Intent) rfs.InodeID {
	return rfs.InodeID(cmp.Or(in.GetRmdir(), in.GetUndelete().GetInherited().GetTop()))
}

func (is *intents) put(t *Tx, in *grouppb.Intent) {
	is.note(in)
	t.setMessage(keyOf(t.half, kIntent).u64(in.GetId()), in)
	t.effects.Intents = append(t.effects.Intents, in.GetId())
}

func (is *intents) drop(t *Tx, in *grouppb.Intent) {
	delete(is.all, in.GetId())
	if is.awaited[requestOf(in)] == in.GetId() { // else the command waits for a later intent
		delete(is.awaited, requestOf(in))
	}
	for _, ino := range [...]uint64{uint64(busyStub(in)), in.GetRequest().GetRename().GetInode()} {
		if is.removing[rfs.InodeID(ino)] == in.GetId() {
			delete(is.removing, rfs.InodeID(ino))
		}
	}
	t.del(keyOf(t.half, kIntent).u64(in.GetId()))
	t.effects.Intents = append(t.effects.Intents, in.GetId())
}

// await stores an intent for which the command waits, and returns the command's answer.
func (is *intents) await(t *Tx, in *grouppb.Intent) *metapb.Response {
	if t.told || t.cmd.GetNonce() == 0 {
		return metapb.Refuse(wire.StatusCrossDevice, "this command cannot wait for another metadata group")
	}
	in.Id, in.Request = is.cluster.newInodes(1), proto.CloneOf(t.cmd)
	in.Request.Cleared = nil // it holds only for this entry of the log
	is.put(t, in)
	return &metapb.Response{Awaits: in.GetId()}
}

// amend changes the Make of an intent that this command has stored.
func (is *intents) amend(t *Tx, id uint64, change func(*grouppb.Make)) {
	change(is.all[id].GetMake())
	is.put(t, is.all[id])
}

// removeTop has the top of a stub removed, if it is empty. The command's second run finds the stub empty, too.
func (is *intents) removeTop(t *Tx, n *Inode) *metapb.Response {
	if id := is.removing[n.Inode]; id != 0 {
		return &metapb.Response{Awaits: id}
	}
	return is.await(t, &grouppb.Intent{Group: n.group(), Kind: &grouppb.Intent_Rmdir{Rmdir: uint64(n.Inode)}})
}

// replaceTop is removeTop for a rename of moved over the stub. moved keeps its name until the intent is finished.
func (is *intents) replaceTop(t *Tx, moved, n *Inode) *metapb.Response {
	isNew := is.removing[n.Inode] == 0
	rep := is.removeTop(t, n)
	if in := is.all[rep.GetAwaits()]; isNew && in != nil {
		in.GetRequest().GetRename().Inode = uint64(moved.Inode)
		is.put(t, in)
	}
	return rep
}

// inTheWay returns the answer to a command that has to wait before it moves or removes the directory n, or nil. A
// change that a client has made under a delegation cannot wait.
func (is *intents) inTheWay(t *Tx, n *Inode) *metapb.Response {
	if id := is.removing[n.Inode]; id != 0 && id != is.finishing && !t.told {
		return &metapb.Response{Awaits: id}
	}
	return nil
}

// refuses reports whether a delegation would let its holder remove a directory that is about to replace a border.
func (is *intents) refuses(op *metapb.Delegate) bool {
	return !op.GetShared() && is.removing[rfs.InodeID(op.GetInode())] != 0
}

// removeAll has a top removed with all below it.
func (is *intents) removeAll(t *Tx, top rfs.InodeID, group uint32) {
	is.put(t, &grouppb.Intent{Id: is.cluster.newInodes(1), Group: group, Kind: &grouppb.Intent_RemoveAll{RemoveAll: uint64(top)}})
}

// isElsewhere reports whether a new directory is a border.
func (is *intents) isElsewhere(b *metapb.Birth) bool {
	return b != nil && (is.born != nil || b.Group != nil && b.GetGroup() != is.cluster.groups.number())
}

// sender returns a copy of what is stored about a group that sends requests.
func (is *intents) sender(group uint32) *grouppb.Sender {
	return cmp.Or(proto.CloneOf(is.senders[group]), new(grouppb.Sender))
}

func (is *intents) putSender(t *Tx, group uint32, from *grouppb.Sender) {
	is.senders[group] = from
	t.setMessage(keyOf(t.half, kSender).u32(group), from)
}

// Intents returns the intents in the order of their ids.
func (s groupView) Intents() []*grouppb.Intent {
	s.mu.RLock()
	all := slices.Collect(maps.Values(s.intents.all))
	s.mu.RUnlock()
	slices.SortFunc(all, func(a, b *grouppb.Intent) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return all
}

// Intent returns an intent, or nil if it is finished.
func (s groupView) Intent(id uint64) *grouppb.Intent {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.intents.all[id]
}

// Removing returns the intent that is about to remove a stub, or 0.
func (s groupView) Removing(dir rfs.InodeID) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if id := s.intents.removing[dir]; id != 0 && s.intents.all[id].GetRmdir() == uint64(dir) {
		return id
	}
	return 0
}

// IsAwaiting reports whether a command waits for an intent of its own.
func (s *Machine) IsAwaiting(k RequestID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.intents.awaited[k] != 0
}

// IsSpread reports whether the directories that are made in dir are born in different groups.
func (s groupView) IsSpread(dir rfs.InodeID) bool {
	n, _ := s.node(dir) // the command meets the error again
	return n != nil && n.role == spread
}

// makeBorder is the part of mknod for a directory in another group. p is the position of its name in d.
func (ns *names) makeBorder(t *Tx, d *Inode, p entryPos, op *metapb.Mknod) *metapb.Response {
	if born := ns.intents.born; born != nil {
		ns.intents.born = nil
		ns.putStub(t, d, p, op.GetName(), born)
		return &metapb.Response{Attr: born.top}
	}
	group := op.GetBirth().GetGroup()
	if group == 0 {
		return metapb.Refuse(wire.StatusCrossDevice, "its parent is in metadata group %d, and no directory below another group's can be in group 0", ns.cluster.groups.number())
	}
	mk := &grouppb.Make{
		Parent: attr.ToPB(&d.Attr), Time: t.now, Inherited: ns.inheritedIn(t, d, op.GetName(), 0),
		Op: &metapb.Mknod{Mode: op.GetMode(), Uid: op.GetUid(), Gid: op.GetGid(), Umask: op.GetUmask(), Birth: &metapb.Birth{Spread: op.GetBirth().GetSpread()}},
	}
	if def := t.defaultACL(d); def != nil {
		mk.DefaultAcl = def.Encode()
	}
	return ns.intents.await(t, &grouppb.Intent{Group: group, Kind: &grouppb.Intent_Make{Make: mk}})
}

// putStub gives a top a name, at the position p in d.
func (ns *names) putStub(t *Tx, d *Inode, p entryPos, name []byte, born *birth) {
	top := attr.FromPB(born.top)
	n := &Inode{plain: true, role: stub | role(born.group)<<2, Attr: attr.New(&d.Attr, top.Inode, top.Mode, top.UID, top.GID, t.now)}
	n.Size, n.Layout = 1, top.Layout
	ns.cluster.counters.Inodes++
	d.Nlink++
	t.setStub(n.Inode, &grouppb.Stub{OwnAccount: top.Account == top.Inode})
	t.putEntry(d.Inode, p, name, n)
	t.putNode(n)
	t.touchDir(d, 1)
	ns.streams.note(t, unix.IN_CREATE, d, name, n)
}

// dropBorder drops what is stored for a stub or a top besides its inode.
func (ns *names) dropBorder(t *Tx, n *Inode) {
	if n.isStub() {
		x := t.stub(n.Inode)
		ns.trash.release(t, rfs.InodeID(x.GetBin()))
		t.del(keyOf(t.half, kDivided).u64(x.GetDivides()).ino(n.Inode))
		t.del(keyOf(t.half, kStub).ino(n.Inode))
		t.effects.Stubs = append(t.effects.Stubs, n.Inode)
	} else if n.isTop() {
		if n.ext.trashed {
			ns.intents.notify(t, &grouppb.Notice{Top: uint64(n.Inode), Freed: true})
		}
		t.lineage.putTop(t, n.Inode, nil)
	}
}

// mayRenameAtBorder checks a rename of n from d to nd, where the name has the inode old, or none.
func (ns *names) mayRenameAtBorder(t *Tx, d, nd, n, old *Inode, flags attr.RenameFlags) *metapb.Response {
	moved := []*Inode{n}
	if flags == attr.RenameExchange && old != nil {
		moved = append(moved, old)
	} else if old != nil && ns.intents.inTheWay(t, old) != nil {
		return ns.intents.inTheWay(t, old)
	}
	for _, x := range moved {
		if wait := ns.intents.inTheWay(t, x); wait != nil {
			return wait
		}
		if x.IsDir() && d != nd && ns.cluster.groups.self != nil && !ns.mayMoveBetween(t, x, t.topOf(d), t.topOf(nd)) {
			return metapb.Refuse(wire.StatusCrossDevice, "the border of a metadata group lies between the two places: copy the directory")
		}
	}
	return nil
}

// mayMoveBetween reports whether a directory may move between the trees of two tops of this group.
//
// One top may lie below the other, by way of a third group, and no group would notice the cycle. But such a way begins
// at a stub below the directory. The tops must also have one parent, so that they inherit the same settings.
func (ns *names) mayMoveBetween(t *Tx, dir *Inode, a, b rfs.InodeID) bool {
	if a == b || !ns.cluster.has(placement.Version9) {
		return a == b
	}
	from, to := t.top(a), t.top(b)
	return from != nil && to != nil && from.Outer == to.Outer && !t.hasBorders(dir)
}

// topOf returns the top at or above a directory, or 0.
func (t *Tx) topOf(dir *Inode) rfs.InodeID {
	for ; dir != nil && dir.Inode != rfs.RootInode; dir = t.readNode(dir.Parent) {
		if dir.isTop() {
			return dir.Inode
		}
	}
	return 0
}
