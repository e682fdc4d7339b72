package state

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// undelete takes ghosts out of the trash, either by restoring their names or by freeing them.
type undelete struct {
	cluster  *cluster
	grants   *grants
	accounts *accounts
	streams  *streams
	trash    *trash
	names    *names
	catalog  *catalog
	aging    *aging
	stock    *stock
}

// restore turns the ghost at the end of a route back into a name, along with the ghosts of its ancestors on the route.
// It never replaces an existing name. If the same owner has recreated a removed directory, the ghosts are restored
// into the new directory, and a route that ends at that directory gets StatusIsDir.
//
// A route that has failed halfway can be sent again: where a ghost has already come back, restore follows its name.
func (u *undelete) restore(t *Tx, v visitor, top rfs.InodeID, r *metapb.Route, first bool) *metapb.Response {
	dir := t.readNode(top) // where the name goes
	from := dir            // where its ghost is
	names := namesOf(r)
	for i, name := range names {
		if !dir.IsDir() || !v.may(dir, permit.Search) || !v.may(from, permit.Search) {
			return metapb.Refused(wire.StatusAccess)
		}
		last := i == len(names)-1
		g, n := t.ghostOn(from, r, i, name)
		there := t.readNode(t.findEntry(dir.Inode, name).ent.inode)
		switch {
		case g == nil && (last || there == nil), g != nil && last && !v.seesGhost(from, n):
			return metapb.Refused(wire.StatusNotFound)
		case g == nil && there.isStub():
			return u.crossAt(there, i+1)
		case g == nil:
			from, dir = there, there
		case there == nil && n.isStub():
			return u.reviveStub(t, v, from, dir, g, n, first, last)
		case there == nil:
			if no := u.revive(t, v, from, dir, g, n); no != nil {
				return no
			}
			from, dir = n, n
		case !there.IsDir() || !n.IsDir() || there.UID != n.UID:
			return metapb.Refused(wire.StatusExist)
		case there.isStub() || n.isStub(): // ghosts cannot move to another top
			return metapb.Refused(wire.StatusCrossDevice)
		default:
			if no := u.handOver(t, v, g, there); no != nil || last {
				return cmp.Or(no, metapb.Refused(wire.StatusIsDir))
			}
			from, dir = n, there
		}
	}
	return nil
}

// revive gives n the name of a ghost in dir, unless it returns a refusal.
func (u *undelete) revive(t *Tx, v visitor, from, dir *Inode, g *ghost, n *Inode) *metapb.Response {
	for _, d := range [...]*Inode{from, dir} {
		if !v.ActsAsOwner(&d.Attr) && !v.may(d, permit.Write) { // the owner could change the mode
			return metapb.Refused(wire.StatusAccess)
		}
	}
	_, p, st := t.vacant(uint64(dir.Inode), g.name)
	if st == wire.StatusOK && n.IsDir() {
		st = attr.MayMake(&dir.Attr, attr.TypeDir, nil)
	}
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	if no := cmp.Or(u.grants.recallFirst(t, dir, n), u.mayCount(t, dir, g, n)); no != nil {
		return no
	}
	u.trash.removeGhost(t, g, n)
	switch {
	case n.isStub():
		x := t.stub(n.Inode)
		u.renumber(t, n, rfs.InodeID(x.GetReturnsAs()))
		t.setStub(n.Inode, &grouppb.Stub{OwnAccount: x.GetOwnAccount()})
		n.Nlink, n.Parent, n.Size = 2, dir.Inode, 1
		dir.Nlink++
	case n.IsDir():
		u.renumber(t, n, rfs.InodeID(u.cluster.newInodes(1)))
		n.Nlink, n.Parent = 2, dir.Inode
		dir.Nlink++
	case n.Nlink == 0:
		n.Nlink, n.Parent = 1, dir.Inode
	default:
		n.Nlink, n.Parent = n.Nlink+1, 0
	}
	if !n.IsDir() && !v.ActsAsOwner(&n.Attr) { // its owner may have removed the file because of these bits
		n.Mode &^= unix.S_ISUID | unix.S_ISGID
	}
	n.Account, n.Ctime, n.replaced, n.ext.trashed = dir.Account, t.now, false, false
	if n.IsDir() && !n.isStub() {
		u.restoreSettings(t, g, n)
	}
	t.noteUse(n)
	t.putEntry(dir.Inode, p, g.name, n)
	t.putNode(n)
	t.touchDir(dir, 1)
	u.streams.note(t, unix.IN_CREATE, dir, g.name, n)
	return nil
}

// mayCount checks whether n fits the quotas once it has a name in dir.
func (u *undelete) mayCount(t *Tx, dir *Inode, g *ghost, n *Inode) *metapb.Response {
	if n.Nlink > 0 {
		return u.accounts.mayLink(t, n, dir)
	}
	if home(n.Account) != home(dir.Account) && !n.IsDir() && t.inSnapshot(n) {
		return keptAccount(n)
	}
	all := n.Accounts()
	if all[0] = dir.Account; t.settingsIn(g).GetAccount() { // the directory gets its own account back
		all[0] = 0
	}
	for i, id := range all {
		if n.counted.amount.Files > 0 && id == n.counted.by[i] { // the file is still open, so it is already counted
			continue
		}
		if no := u.accounts.allows(t, id, n.Attr.Counts()); no != nil {
			return no
		}
	}
	return nil
}

// renumber gives a trashed directory a new inode number (see extension.origin). The caller stores it.
func (u *undelete) renumber(t *Tx, n *Inode, ino rfs.InodeID) {
	old := *n
	n.Inode, n.ext = ino, extension{origin: n.origin()}
	u.cluster.counters.Inodes++
	if !n.plain {
		t.fail(t.scan(keyOf(t.half, kXattr).ino(old.Inode), nil, func(k, v []byte) (bool, error) {
			t.set(keyOf(t.half, kXattr).ino(n.Inode).bytes(k[8:]), slices.Clone(v))
			return true, nil
		}))
	}
	u.names.dropNode(t, &old)
}

// forget frees the ghost at the end of a route. It refuses a directory that still has ghosts, because they may belong
// to other users.
func (u *undelete) forget(t *Tx, v visitor, dir *Inode, r *metapb.Route, first, admin bool) *metapb.Response {
	names := namesOf(r)
	for i, name := range names {
		if !dir.IsDir() || !v.may(dir, permit.Search) {
			return metapb.Refused(wire.StatusAccess)
		}
		g, n := t.ghostOn(dir, r, i, name)
		if i < len(names)-1 {
			if dir = cmp.Or(n, t.readNode(t.findEntry(dir.Inode, name).ent.inode)); dir == nil {
				break
			} else if dir.isStub() {
				return u.crossAt(dir, i+1)
			}
			continue
		}
		switch {
		case g == nil || !v.seesGhost(dir, n):
		case n.isStub():
			return u.forgetStub(t, n, first, admin)
		default:
			return u.forgetGhost(t, g, n, admin)
		}
	}
	return metapb.Refused(wire.StatusNotFound)
}

// forgetGhost frees a ghost of n, unless it returns a refusal.
func (u *undelete) forgetGhost(t *Tx, g *ghost, n *Inode, admin bool) *metapb.Response {
	switch {
	case !admin && u.catalog.policies.stored.Protects(u.trash.binOf(g)):
		return metapb.Refused(wire.StatusPermission)
	case n.IsDir() && t.hasGhosts(n.origin()):
		return metapb.Refused(wire.StatusNotEmpty)
	}
	u.names.dropGhost(t, g, n)
	return nil
}

// dropGhost frees a ghost, and returns how many bytes that frees.
func (ns *names) dropGhost(t *Tx, g *ghost, n *Inode) int64 {
	switch ns.trash.removeGhost(t, g, n); {
	case n == nil: // fsck reports the missing inode
	case n.ext.trashed && n.ext.ghosts == 0:
		bytes := n.Attr.Counts().Bytes - n.Holes
		ns.dropNode(t, n)
		return bytes
	default:
		t.putQuietly(n)
	}
	return 0
}

// freeStep is how many ghosts a FreeTrash frees. They take some milliseconds.
const freeStep = 256

// free frees the oldest ghosts of a trash. The ghosts inside a directory are older than the directory's own ghost. So
// if a directory still has ghosts when its turn comes, they are in another trash, and its own ghost moves there.
func (u *undelete) free(t *Tx, op *metapb.FreeTrash) *metapb.Response {
	rep, bin := &metapb.Response{}, u.trash.bins[rfs.InodeID(op.GetAccount())]
	if bin.GetFiles() == 0 || bin.GetBorder() {
		return rep
	}
	u.trash.changed[rfs.InodeID(op.GetAccount())] = struct{}{}
	for i, k := range t.oldest(bin, freeStep+1) {
		g := t.readGhost(k)
		if g == nil {
			return metapb.Refuse(wire.StatusInternal, "the trash of %v lists name %d, which is not there", op.GetAccount(), k.number)
		}
		bin.Oldest, bin.First = g.time, g.number
		if i == freeStep || g.time > op.GetUntil() || op.GetBytes() > 0 && rep.Offset >= op.GetBytes() {
			break
		}
		n := t.readAnyNode(g.inode)
		if other := u.trash.within(t, n); other != nil && other != bin {
			u.trash.removeGhost(t, g, nil)
			u.trash.put(t, other, g)
			continue
		}
		rep.Offset += u.names.dropGhost(t, g, n)
	}
	return rep
}
