package state

import (
	"bytes"
	"cmp"
	"fmt"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/invariants"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// names owns the inodes, with their attributes (attributes.go), and the entries of directories. They are not mirrored
// in memory, but recently used ones are cached. Each command checks everything before it changes anything.
type names struct {
	cluster   *cluster
	queue     *queue
	sessions  *sessions
	grants    *grants
	fileLocks *fileLocks
	accounts  *accounts
	packs     *packs
	shrunk    *shrunk
	streams   *streams
	trash     *trash
	catalog   *catalog
	extents   *extents
	intents   *intents

	unsynced  unsynced
	fallbacks fallbacks
}

// readDir returns a directory, or why the inode is not one.
func (t *Tx) readDir(ino rfs.InodeID) (*Inode, wire.Status) {
	n := t.readNode(ino)
	switch {
	case n == nil || n.IsDir() && n.Nlink == 0: // it belongs to a space that is being removed
		return nil, wire.StatusNotFound
	case !n.IsDir():
		return nil, wire.StatusNotDir
	case n.isStub():
		return nil, wire.StatusCrossDevice
	}
	return n, wire.StatusOK
}

// vacant returns a directory, and the position at which a new name goes into it. The directory may be a draft.
func (t *Tx) vacant(dir uint64, name []byte) (*Inode, entryPos, wire.Status) {
	if st := attr.CheckName(name); st != wire.StatusOK {
		return nil, entryPos{}, st
	}
	d, st := t.draftDir(rfs.InodeID(dir))
	if st != wire.StatusOK {
		return nil, entryPos{}, st
	}
	t.cache.noteMaking(d)
	p := t.findEntry(d.Inode, name)
	if invariants.Enabled && p.ent.typ == 0 && p.cookie != 0 {
		stored := reader{r: t.r, half: t.half, changes: t.changes} // without the cache
		if v, err := stored.get(t.entryKey(d.Inode, p.cookie)); v != nil || err != nil {
			panic(fmt.Sprintf("name %q in %v has no free place at %x: %x, %v", name, d.Inode, p.cookie, v, err))
		}
	}
	switch {
	case p.ent.typ != 0:
		return d, p, wire.StatusExist
	case p.isFull():
		return d, p, wire.StatusNoSpace
	}
	return d, p, wire.StatusOK
}

// putEntry writes an entry at its position, or into an earlier placeholder. The caller stores n.
func (t *Tx) putEntry(dir rfs.InodeID, p entryPos, name []byte, n *Inode) {
	x := dirent{typ: uint8(n.Type() >> 12), more: p.ent.more, inode: n.Inode, name: name}
	switch {
	case p.ent.typ != 0:
	case p.spare != 0:
		p.cookie, x.more = p.spare, true
	case p.cookie%cookieNumbers != 0:
		last, err := decodeDirent(t.read(t.entryKey(dir, p.cookie-1)))
		t.fail(err)
		last.more = true
		t.set(t.entryKey(dir, p.cookie-1), last.encode())
	}
	t.set(t.entryKey(dir, p.cookie), x.encode())
	t.lineage.named(n, dir, p.cookie)
	if t.grants != nil {
		t.grants.claims.Load().named(dir, name, n)
	}
}

// delEntry removes an entry. If a higher cookie of the same hash is in use, it leaves a placeholder. Otherwise it also
// removes the placeholders just below.
func (t *Tx) delEntry(dir rfs.InodeID, p entryPos) {
	if p.ent.more && t.read(t.entryKey(dir, p.cookie+1)) != nil {
		t.set(t.entryKey(dir, p.cookie), (&dirent{more: true}).encode())
		return
	}
	for c := p.cookie; ; c-- {
		t.del(t.entryKey(dir, c))
		if c%cookieNumbers == 0 {
			return
		}
		x, err := decodeDirent(t.read(t.entryKey(dir, c-1)))
		if err != nil || x.typ != 0 {
			t.fail(err)
			return
		}
	}
}

// touchDir updates a directory's size and times after entries were added or removed, and stores it. The holders of a
// joint delegation report in any order, so their changes may only move the times forward.
func (t *Tx) touchDir(d *Inode, entries int64) {
	now := t.now
	if t.told && t.grants.isJoint(d.Inode) {
		now = max(now, d.Ctime+1)
	}
	d.Touch(entries, now)
	t.putNode(d)
}

// newNode makes an inode in dir, unless a quota refuses it. The caller stores it.
func (ns *names) newNode(t *Tx, dir *Inode, typ uint32, op attr.Creation) (*Inode, *metapb.Response) {
	if no := ns.accounts.allowsNew(t, dir, op); no != nil {
		return nil, no
	}
	ino := op.GetMade().GetInode()
	if ino == 0 {
		ino = ns.cluster.newInodes(1)
	}
	ns.cluster.counters.Inodes++
	n := &Inode{plain: true, Attr: attr.New(&dir.Attr, rfs.InodeID(ino), typ|op.GetMode()&^attr.TypeMask, op.GetUid(), op.GetGid(), t.now)}
	if t.told {
		for _, id := range n.Accounts() {
			ns.accounts.spend(t, id, attr.Quota{Files: 1})
		}
	}
	if ns.cluster.has(placement.Version2) {
		t.inherit(dir, n, op.GetUmask())
		if n.IsRegular() {
			n.reach = 1
		}
	}
	return n, nil
}

// newFile makes a regular file in dir. Its first slot is the one that the client has chosen, or else follows from the
// random number pick. The caller stores the file.
func (ns *names) newFile(t *Tx, dir *Inode, op attr.Creation, pick uint64) (*Inode, *metapb.Response) {
	m, made := ns.cluster.cmap, op.GetMade()
	p, start := m.Pool(dir.Layout.Pool), rfs.SlotID(made.GetStart())
	switch {
	case m.IsRemoved(dir.Layout.Pool): // a restore has brought the directory back
		return nil, ns.cluster.refuseClosed(dir.Layout.Pool)
	case p == nil:
		return nil, metapb.Refuse(wire.StatusNoSpace, "there is no pool %d to put files in: make one (rfs pool create)", dir.Layout.Pool)
	case made == nil:
		start = attr.ChooseStart(m, p, pick)
	case made.GetStart() >= uint32(len(p.Slots)):
		return nil, metapb.Refuse(wire.StatusInvalid, "pool %d has %d slots, and none of number %d", p.ID, len(p.Slots), made.GetStart())
	}
	n, no := ns.newNode(t, dir, attr.TypeFile, op)
	if no == nil {
		n.Layout = p.Layout(start)
	}
	return n, no
}

func (ns *names) create(t *Tx, id rfs.SessionID, op *metapb.Create, pick uint64) *metapb.Response {
	if op.GetOpen() != 0 && id == 0 {
		return metapb.Refuse(wire.StatusInvalid, "only a session can open files")
	}
	if !ns.sessions.useNumber(t, id, op.GetMade()) {
		return metapb.Refused(wire.StatusInvalid)
	}
	if op.GetOver() != 0 {
		return ns.overwrite(t, id, op)
	}
	if len(op.GetName()) == 0 {
		return ns.createUnnamed(t, id, op, pick)
	}
	name := lastName(op)
	d, p, st := t.vacant(op.GetParent(), name)
	if st == wire.StatusExist && !op.GetExcl() {
		return ns.createExisting(t, id, op, p)
	}
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	n, no := ns.newFile(t, d, op, pick)
	if no != nil {
		return no
	}
	t.touchDir(d, 1)
	t.putEntry(d.Inode, p, name, n)
	ns.streams.noteMade(t, d, op, n)
	return ns.fillNew(t, id, n, op)
}

// overwrite implements a Create for an existing file that the session has emptied locally.
func (ns *names) overwrite(t *Tx, id rfs.SessionID, op *metapb.Create) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetOver()))
	if n == nil || !n.IsRegular() || op.OldStripes == nil && !n.hasNoShards() || uint64(n.Parent) != op.GetParent() || op.GetMade() == nil || ns.grants.othersUse(id, n.Inode) {
		return metapb.Refused(wire.StatusStale)
	}
	ns.accounts.countAgain(t, n)
	if op.OldStripes != nil {
		ns.replaceObject(t, n, op)
	}
	t.noteContent(n)
	empty := &metapb.Setattr{Size: new(int64(0))}
	n.Resize(empty, t.now)
	t.damage.truncated(t, n)
	n.ext.writes.cut(0)
	n.ext.writes.forgetLoss()
	n.Set(empty, t.now)
	ns.packs.count(t, n)
	kinds := unix.IN_MODIFY | changesOf(op)
	if op.OldStripes != nil && ns.grants.opens[n.Inode][id].writes() { // it was emptied through an earlier open
		kinds &^= unix.IN_CLOSE_WRITE
	}
	ns.streams.noteInode(t, kinds, n)
	return ns.fillNew(t, id, n, op)
}

// replaceObject discards all bytes of a file, as its removal would, and gives it the new object that the session has
// chosen.
func (ns *names) replaceObject(t *Tx, n *Inode, op *metapb.Create) {
	version := n.Shared.Version
	t.saveVersion(n)
	if op.GetOldStripes() > 0 {
		n.written = true
		n.reaches(op.OldStripes)
	}
	ns.accounts.dropCut(t, n.Inode)
	t.dropTrims(n)
	ns.extents.cut(t, n, 0, attr.MaxFileSize)
	ns.extents.leave(t, n)
	n.Shared = attr.Shared{Object: rfs.InodeID(op.GetMade().GetInode()), Version: (version + 1) | attr.VersionBytewise}
	n.written, n.reach, n.Trims, n.Filled = false, 1, nil, attr.Filled{}
}

// fillNew gives an empty file the content and the attributes of its Create, stores it, and opens it if the session has
// not closed it.
func (ns *names) fillNew(t *Tx, id rfs.SessionID, n *Inode, op *metapb.Create) *metapb.Response {
	if c := op.GetCommit(); c != nil {
		if c.GetPlace() == nil && ns.cluster.has(placement.Version7) { // the file has shards of its own
			ns.commitTo(t, n, c)
		} else {
			n.Commit(c)
			ns.unsynced.noteCommit(t, n, c)
			ns.packs.count(t, n)
		}
		written := n.Size
		if op.GetOver() != 0 && ns.cluster.has(placement.Version7) { // putNode spends the bytes past the old size
			written = min(written, n.counted.amount.Bytes)
		}
		for _, id := range n.Accounts() {
			ns.accounts.spend(t, id, attr.Quota{Bytes: written})
		}
	}
	if op.GetPack() {
		ns.packs.dropUnused(t, attr.PackOf(cmp.Or(rfs.InodeID(op.GetMade().GetInode()), n.Inode)))
	}
	reps := ns.finishNew(t, n, op.GetThen())
	t.putNode(n)
	if t.told && op.GetOpen() == 0 {
		return toReported(nil, reps)
	}
	rep := &metapb.Response{Attr: attr.ToPB(&n.Attr), Open: &metapb.OpenResult{Created: true}, Batch: reps}
	if op.GetOpen() != 0 {
		ns.grants.addOpener(t, id, n.Inode, attr.OpenMode(op.GetOpen()), rep.Open)
	}
	return rep
}

// lastName returns the name that a new file has after the renames that were merged into its Create.
func lastName(op *metapb.Create) []byte {
	name := op.GetName()
	for _, next := range op.GetThen() {
		if to := next.GetRename(); to != nil {
			name = to.GetNewName()
		}
	}
	return name
}

// finishNew applies the changes that were merged into the Create of a new inode. It returns nil if all succeed, and
// otherwise the answer to each.
func (ns *names) finishNew(t *Tx, n *Inode, then []*metapb.Command) (reps []*metapb.Response) {
	refused := false
	for _, cmd := range then {
		t.now = cmd.GetTime()
		rep := &metapb.Response{}
		switch op := cmd.GetOp().(type) {
		case *metapb.Command_Rename:
			// The entry was made under lastName, and the session reports the directory's times separately.
			n.Ctime = t.now
		case *metapb.Command_Setattr:
			if c := op.Setattr.GetCommit(); c != nil {
				ns.commitTo(t, n, c)
			}
			if no := ns.accounts.mayGive(t, n, op.Setattr); no != nil {
				rep = no
				break
			}
			n.Set(op.Setattr, t.now)
		case *metapb.Command_Setxattr:
			st := attr.CheckXattr(op.Setxattr.GetName(), op.Setxattr.GetValue())
			if !bytes.HasPrefix(op.Setxattr.GetName(), []byte("user.")) {
				st = wire.StatusBadRequest
			}
			if st != wire.StatusOK {
				rep = metapb.Refused(st)
				break
			}
			t.set(keyOf(t.half, kXattr).ino(n.Inode).bytes(op.Setxattr.GetName()), op.Setxattr.GetValue())
			n.plain, n.Ctime = false, t.now
		default:
			rep = metapb.Refused(wire.StatusBadRequest)
		}
		reps, refused = append(reps, rep), refused || rep.GetStatus() != 0
	}
	if !refused {
		return nil
	}
	return reps
}

// createUnnamed creates and opens a file without a name. A later link can name it.
func (ns *names) createUnnamed(t *Tx, id rfs.SessionID, op *metapb.Create, pick uint64) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetParent()))
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case op.GetOpen() == 0:
		return metapb.Refuse(wire.StatusInvalid, "a file without name is gone when it is not open")
	}
	n, no := ns.newFile(t, d, op, pick)
	if no != nil {
		return no
	}
	n.Nlink, n.Parent, n.unnamed = 0, 0, true
	t.putNode(n)
	rep := &metapb.Response{Attr: attr.ToPB(&n.Attr), Open: &metapb.OpenResult{Created: true}}
	ns.grants.addOpener(t, id, n.Inode, attr.OpenMode(op.GetOpen()), rep.Open)
	return rep
}

// createExisting handles a Create whose name already exists, by opening that file.
func (ns *names) createExisting(t *Tx, id rfs.SessionID, op *metapb.Create, p entryPos) *metapb.Response {
	switch uint32(p.ent.typ) << 12 {
	case attr.TypeFile:
	case attr.TypeDir:
		return metapb.Refused(wire.StatusIsDir)
	default:
		return metapb.Refused(wire.StatusExist)
	}
	if op.GetOpen() == 0 {
		n := t.readNode(p.ent.inode)
		if n == nil {
			return metapb.Refused(wire.StatusStale)
		}
		return &metapb.Response{Attr: attr.ToPB(&n.Attr), Open: &metapb.OpenResult{}}
	}
	return ns.open(t, id, &metapb.Open{Inode: uint64(p.ent.inode), Mode: op.GetOpen()})
}

func (ns *names) mknod(t *Tx, id rfs.SessionID, op *metapb.Mknod, pick uint64) *metapb.Response {
	if !ns.sessions.useNumber(t, id, op.GetMade()) {
		return metapb.Refused(wire.StatusInvalid)
	}
	d, p, st := t.vacant(op.GetParent(), op.GetName())
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	typ := op.GetMode() & attr.TypeMask
	if st := attr.MayMake(&d.Attr, typ, op.GetTarget()); st != wire.StatusOK {
		return metapb.Refused(st)
	}
	if typ == attr.TypeDir {
		if is, no := ns.isBorder(t, d, op.GetBirth()); no != nil {
			return no
		} else if is {
			return ns.makeBorder(t, d, p, op)
		}
	}
	var n *Inode
	var no *metapb.Response
	if typ == attr.TypeFile {
		n, no = ns.newFile(t, d, op, pick)
	} else {
		n, no = ns.newNode(t, d, typ, op)
	}
	if no != nil {
		return no
	}
	n.Rdev = op.GetRdev()
	switch n.Type() {
	case attr.TypeLink:
		n.target = string(op.GetTarget())
		n.Size = int64(len(n.target))
	case attr.TypeDir:
		d.Nlink++
		n.role = roleOf(op.GetBirth())
	}
	t.putEntry(d.Inode, p, op.GetName(), n)
	t.putNode(n)
	t.touchDir(d, 1)
	ns.streams.note(t, unix.IN_CREATE, d, op.GetName(), n)
	if op.GetMade().GetDelegated() && n.IsDir() && id != 0 {
		ns.grants.grantNames(t, id, n.Inode, attr.OpenWrite)
	}
	return t.answerWith(n)
}

func (ns *names) link(t *Tx, op *metapb.Link) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	switch {
	case n == nil || n.Nlink == 0 && !n.unnamed:
		return metapb.Refused(wire.StatusNotFound)
	case n.IsDir():
		return metapb.Refused(wire.StatusPermission)
	case n.Nlink >= attr.MaxLinks:
		return metapb.Refused(wire.StatusTooManyLinks)
	}
	d, p, st := t.vacant(op.GetParent(), op.GetName())
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	if no := ns.accounts.mayLink(t, n, d); no != nil {
		return no
	}
	t.voidAbove(n) // later changes of a file with several names cannot find its directories
	n.Nlink++
	n.Parent = 0
	if n.unnamed {
		ns.accounts.adopt(t, n, d)
		n.Parent, n.unnamed = d.Inode, false
	}
	n.Ctime = t.now
	t.putEntry(d.Inode, p, op.GetName(), n)
	t.putNode(n)
	t.touchDir(d, 1)
	ns.streams.note(t, unix.IN_CREATE, d, op.GetName(), n)
	return t.answerWith(n)
}

func (ns *names) unlink(t *Tx, op *metapb.Unlink) *metapb.Response {
	d, st := t.draftDir(rfs.InodeID(op.GetParent()))
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	p := t.findEntry(d.Inode, op.GetName())
	if p.ent.typ == 0 {
		return metapb.Refused(wire.StatusNotFound)
	}
	if !attr.IsExpected(p.ent.inode, op.GetInode()) {
		return metapb.Refused(wire.StatusStale)
	}
	n := t.readNode(p.ent.inode)
	switch {
	case n == nil:
		return dangling(d, p)
	case n.IsDir() && !op.GetDir():
		return metapb.Refused(wire.StatusIsDir)
	case !n.IsDir() && op.GetDir():
		return metapb.Refused(wire.StatusNotDir)
	case n.IsDir() && ns.intents.inTheWay(t, n) != nil:
		return ns.intents.inTheWay(t, n)
	case n.isStub() && n.Size > 0:
		return ns.intents.removeTop(t, n)
	case n.IsDir() && !ns.isEmpty(t, n):
		return notEmpty(n)
	}
	if no := ns.catalog.policies.mayEnd(n.Inode); no != nil {
		return no
	}
	ns.trash.keepName(t, d, op.GetName(), n, removal{own: op.GetOwn(), process: op.GetProcess()})
	ns.remove(t, d, p, n)
	return t.answerWith(n)
}

// isEmpty reports whether a directory can be removed. Snapshots count like entries.
func (ns *names) isEmpty(t *Tx, dir *Inode) bool {
	return dir.Size <= 0 && (t.told || !ns.catalog.hasSnapshots(dir.Inode))
}

func notEmpty(dir *Inode) *metapb.Response {
	if dir.Size > 0 {
		return metapb.Refused(wire.StatusNotEmpty)
	}
	return metapb.Refuse(wire.StatusNotEmpty, "it has snapshots: remove these first (rfs snapshot rm)")
}

// remove unlinks n by deleting its entry at position p in d.
func (ns *names) remove(t *Tx, d *Inode, p entryPos, n *Inode) {
	if n.IsDir() {
		d.Nlink--
	}
	t.delEntry(d.Inode, p)
	t.touchDir(d, -1)
	ns.streams.note(t, unix.IN_DELETE, d, p.ent.name, n)
	ns.dropLink(t, n)
}

// dangling refuses a command on an entry whose inode is missing.
func dangling(dir *Inode, p entryPos) *metapb.Response {
	return metapb.Refuse(wire.StatusInternal, "entry %q of %v names inode %v, which is not there", p.ent.name, dir.Inode, p.ent.inode)
}

// dropLink removes one name of n. An inode without names is deleted, unless it is open.
func (ns *names) dropLink(t *Tx, n *Inode) {
	n.Nlink--
	if n.IsDir() {
		n.Nlink = 0
		ns.grants.revokeNames(t, n.Inode)
		ns.catalog.end(t, n.Inode)
	}
	n.Ctime = t.now
	if n.Nlink == 0 && len(ns.grants.opens[n.Inode]) == 0 {
		ns.dropNode(t, n)
		return
	}
	t.putNode(n)
}

// dropNode deletes an inode that has no name and is not open, and queues its shards for deletion if it can have any.
// If the trash has a name of it, the inode is only marked as trashed.
func (ns *names) dropNode(t *Tx, n *Inode) {
	ino := n.Inode
	ns.fileLocks.drop(t, ino)
	ns.accounts.dropUncounted(t, ino)
	ns.accounts.dropCut(t, ino)
	if n.ext.ghosts > 0 {
		n.ext.trashed = true
		t.putNode(n)
		return
	}
	t.saveVersion(n)
	ns.dropBorder(t, n)
	if !n.plain {
		t.fail(t.scan(keyOf(t.half, kXattr).ino(ino), nil, func(k, _ []byte) (bool, error) {
			t.del(keyOf(t.half, kXattr).bytes(k))
			return true, nil
		}))
	}
	t.dropTrims(n)
	t.dropHash(ino)
	n.Place = attr.Place{}
	ns.packs.count(t, n)
	ns.extents.cut(t, n, 0, attr.MaxFileSize)
	ns.extents.leave(t, n)
	ns.grants.dropRecover(t, ino)
	// This comes last, because the versions of the other keys need the inode's account.
	t.del(keyOf(t.half, kInode).ino(ino))
	ns.accounts.recount(t, n, counted{})
	ns.cluster.counters.Inodes--
}

// dropTrims drops the records by which the cleaner would finish the truncations of a file.
func (t *Tx) dropTrims(n *Inode) {
	for _, tr := range n.Trims {
		t.del(keyOf(t.half, kTrim).ino(n.Inode).tag(tr.Tag))
	}
}

// within reports whether dir is the directory ino or below it.
func (t *Tx) within(dir *Inode, ino rfs.InodeID) bool {
	for dir != nil && dir.Inode != ino && dir.Inode != rfs.RootInode {
		dir = t.readNode(dir.Parent)
	}
	return dir != nil && dir.Inode == ino
}

func (ns *names) rename(t *Tx, id rfs.SessionID, op *metapb.Rename) *metapb.Response {
	flags := attr.RenameFlags(op.GetFlags()) &^ attr.RenameHold
	if ns.cluster.has(placement.Version9) {
		flags &^= replaced.Owed
	}
	if flags&^(attr.RenameNoReplace|attr.RenameExchange) != 0 || flags == attr.RenameNoReplace|attr.RenameExchange {
		return metapb.Refused(wire.StatusInvalid)
	}
	if st := attr.CheckName(op.GetNewName()); st != wire.StatusOK {
		return metapb.Refused(st)
	}
	d, st := t.readDir(rfs.InodeID(op.GetParent()))
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	nd := d
	if op.GetNewParent() != op.GetParent() {
		if nd, st = t.readDir(rfs.InodeID(op.GetNewParent())); st != wire.StatusOK {
			return metapb.Refused(st)
		}
	}
	from, to := t.findEntry(d.Inode, op.GetName()), t.findEntry(nd.Inode, op.GetNewName())
	if from.ent.typ == 0 {
		return metapb.Refused(wire.StatusNotFound)
	}
	if !attr.IsExpected(from.ent.inode, op.GetInode()) || !attr.IsExpected(to.ent.inode, op.GetNewInode()) {
		return metapb.Refused(wire.StatusStale)
	}
	n := t.readNode(from.ent.inode)
	if n == nil {
		return dangling(d, from)
	}
	var old *Inode
	if to.ent.typ != 0 {
		if old = t.readNode(to.ent.inode); old == nil {
			return dangling(nd, to)
		}
	}
	if no := ns.mayRenameAtBorder(t, d, nd, n, old, flags); no != nil {
		return no
	}
	if n.IsDir() && d != nd && t.within(nd, n.Inode) {
		return metapb.Refused(wire.StatusInvalid)
	}
	if flags == attr.RenameExchange {
		return ns.exchange(t, d, nd, n, old, from, to)
	}
	return ns.move(t, id, d, nd, n, old, from, to, op)
}

// exchange swaps the inodes of two entries.
func (ns *names) exchange(t *Tx, d, nd, n, old *Inode, from, to entryPos) *metapb.Response {
	switch {
	case old == nil:
		return metapb.Refused(wire.StatusNotFound)
	case old.Inode == n.Inode:
		return &metapb.Response{}
	case old.IsDir() && d != nd && t.within(d, old.Inode):
		return metapb.Refused(wire.StatusInvalid)
	}
	if no := cmp.Or(ns.mayMove(t, n, d, nd), ns.mayMove(t, old, nd, d)); no != nil {
		return no
	}
	ns.reparent(t, n, d, nd)
	ns.reparent(t, old, nd, d)
	n.Ctime, old.Ctime = t.now, t.now
	t.putEntry(d.Inode, from, from.ent.name, old)
	t.putEntry(nd.Inode, to, to.ent.name, n)
	t.putNode(n)
	t.putNode(old)
	t.touchBoth(d, nd, 0, 0)
	ns.streams.note(t, unix.IN_MOVED_FROM, d, from.ent.name, n)
	ns.streams.note(t, unix.IN_MOVED_FROM, nd, to.ent.name, old)
	ns.streams.note(t, unix.IN_MOVED_TO, nd, to.ent.name, n)
	ns.streams.note(t, unix.IN_MOVED_TO, d, from.ent.name, old)
	return &metapb.Response{Entries: append(movedDir(n), movedDir(old)...)}
}

// mayMove checks whether the policies and the quotas let an inode move between two directories.
func (ns *names) mayMove(t *Tx, n, from, to *Inode) *metapb.Response {
	return cmp.Or(ns.catalog.policies.mayMove(t, n, from, to, ns.cluster.groups.several()), ns.accounts.mayMove(t, n, from, to))
}

// movedDir returns n as an entry for an answer, if it is a directory. The sender may have it delegated, and must learn
// that its cached attributes are out of date.
func movedDir(n *Inode) []*metapb.DirEntry {
	if !n.IsDir() {
		return nil
	}
	return []*metapb.DirEntry{{Inode: uint64(n.Inode), Type: attr.TypeDir}}
}

// reparent records the new parent of n. For a directory it also moves the link that ".." counts as.
func (ns *names) reparent(t *Tx, n, from, to *Inode) {
	ns.accounts.adopt(t, n, to)
	if n.IsDir() {
		from.Nlink--
		to.Nlink++
	}
	if n.IsDir() && n.Nlink > 2 {
		t.noteWay(n.Inode)
	}
	if n.Parent != 0 {
		n.Parent = to.Inode
	}
}

func (t *Tx) touchBoth(d, nd *Inode, gone, come int64) {
	if d == nd {
		t.touchDir(d, gone+come)
		return
	}
	t.touchDir(d, gone)
	t.touchDir(nd, come)
}

// move renames n, replacing the inode old if it is not nil. With attr.RenameHold, the replaced file is opened for the
// session.
func (ns *names) move(t *Tx, id rfs.SessionID, d, nd, n, old *Inode, from, to entryPos, op *metapb.Rename) *metapb.Response {
	flags := attr.RenameFlags(op.GetFlags())
	switch {
	case old == nil && to.isFull():
		return metapb.Refused(wire.StatusNoSpace)
	case old == nil && n.IsDir() && d != nd && nd.Nlink >= attr.MaxLinks:
		return metapb.Refused(wire.StatusTooManyLinks)
	case old == nil:
	case flags&attr.RenameNoReplace != 0:
		return metapb.Refused(wire.StatusExist)
	case old.Inode == n.Inode:
		return &metapb.Response{} // two names of one inode: POSIX says that both stay
	case n.IsDir() && !old.IsDir():
		return metapb.Refused(wire.StatusNotDir)
	case !n.IsDir() && old.IsDir():
		return metapb.Refused(wire.StatusIsDir)
	case old.isStub() && old.Size > 0:
		if no := ns.mayMove(t, n, d, nd); no != nil {
			return no
		}
		return ns.intents.replaceTop(t, n, old)
	case old.IsDir() && !ns.isEmpty(t, old):
		return notEmpty(old)
	}
	if no := ns.mayMove(t, n, d, nd); no != nil {
		return no
	}
	if old != nil {
		if no := ns.catalog.policies.mayEnd(old.Inode); no != nil {
			return no
		}
	}
	whiteout, no := ns.newWhiteout(t, d, op)
	if no != nil {
		return no
	}
	if old != nil {
		ns.trash.keepName(t, nd, op.GetNewName(), old, removal{})
	}
	ns.reparent(t, n, d, nd)
	n.Ctime = t.now
	t.putEntry(nd.Inode, to, op.GetNewName(), n)
	t.putNode(n)
	t.delEntry(d.Inode, from)
	ns.streams.note(t, unix.IN_MOVED_FROM, d, op.GetName(), n)
	ns.streams.note(t, unix.IN_MOVED_TO, nd, op.GetNewName(), n)
	come, rep := int64(1), &metapb.Response{Entries: movedDir(n)}
	if old != nil {
		come = 0
		if old.IsDir() {
			nd.Nlink--
			rep.Entries = append(rep.Entries, movedDir(old)...)
		}
		if open := new(metapb.OpenResult); flags&attr.RenameHold != 0 && ns.hold(t, id, old, open) {
			rep.Attr, rep.Open = attr.ToPB(&old.Attr), open
			if t.told && ns.cluster.has(placement.Version7) { // the answer to a Batch keeps only this field
				rep.Committed = []*metapb.Attr{{Inode: uint64(old.Inode)}}
			}
		}
		ns.fallbacks.keep(t, n, old, flags&replaced.Owed != 0)
		ns.dropLink(t, old)
	}
	gone := int64(-1)
	if whiteout != nil {
		gone = 0
		ns.putWhiteout(t, d, op.GetName(), whiteout)
	}
	t.touchBoth(d, nd, gone, come)
	return rep
}

// hold opens a file for a session if it is about to lose its last name and nobody has it open, and reports whether it
// did. The caller stores n.
func (ns *names) hold(t *Tx, id rfs.SessionID, n *Inode, open *metapb.OpenResult) bool {
	if id == 0 || !n.IsRegular() || n.Nlink != 1 || len(ns.grants.opens[n.Inode]) > 0 {
		return false
	}
	ns.grants.addOpener(t, id, n.Inode, attr.OpenRead, open)
	n.replaced = ns.cluster.has(placement.Version3)
	return true
}
