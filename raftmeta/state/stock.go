package state

import (
	"cmp"
	"maps"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// stock lets a stage-in clone files that the cluster already has. Each file with a recorded hash is indexed under its
// owner and, if it is in a public directory, also as public (stocklist.go). A file leaves the index when its stamp is
// voided, so a clone always gets the bytes that a mount has hashed.
//
//	first stage-in    FindStock: not found -> write -> the mount records the hash -> AddStock: a kept copy
//	later ones        FindStock: ok -> TakeStock: a clone, and the kept copy is young again
//
// A kept copy is a clone that has never had a name: a trashed inode with one ghost in the trash of attr.StockAccount.
// So it outlasts all changes of the staged file, counts for no quota, and is freed by the leader like any ghost.
//
// No clone crosses a border, so each Raft group has a stock of its own. Further groups follow the first one's Keep.
type stock struct {
	*store
	cluster  *cluster
	grants   *grants
	accounts *accounts
	packs    *packs
	streams  *streams
	trash    *trash
	names    *names
	clones   *clones
	aging    *aging

	public map[rfs.InodeID]struct{} // directories
}

// maxPublic bounds the public directories.
const maxPublic = 256

func (st *stock) load(r reader) error {
	st.public = map[rfs.InodeID]struct{}{}
	return r.loadAll(loader{kPublic, func(k, _ []byte) error {
		st.public[inoAt(k)] = struct{}{}
		return nil
	}})
}

// set changes the settings, and forgets the public directories that are gone.
func (st *stock) set(t *Tx, op *metapb.SetStock) *metapb.Response {
	if no := cmp.Or(badTime(op.GetKeep()), st.aging.wrongClock(t)); no != nil {
		return no
	}
	next := maps.Clone(st.public)
	for _, dir := range op.GetPrivate() {
		if _, is := st.public[rfs.InodeID(dir)]; !is {
			return metapb.Refuse(wire.StatusNotFound, "it is no public directory: `rfs stock show` lists these")
		}
		delete(next, rfs.InodeID(dir))
	}
	for _, dir := range op.GetPublic() {
		if _, status := t.readDir(rfs.InodeID(dir)); status != wire.StatusOK {
			return metapb.Refused(status)
		}
		next[rfs.InodeID(dir)] = struct{}{}
	}
	maps.DeleteFunc(next, func(dir rfs.InodeID, _ struct{}) bool { return t.readNode(dir) == nil })
	if len(next) > maxPublic {
		return metapb.Refuse(wire.StatusInvalid, "at most %d directories are public: name one that has several of them", maxPublic)
	}
	for dir := range st.public {
		t.del(keyOf(t.half, kPublic).ino(dir))
	}
	for dir := range next {
		t.set(keyOf(t.half, kPublic).ino(dir), nil)
	}
	if st.public = next; op.Keep != nil {
		st.setKeep(t, op.GetKeep())
	}
	return &metapb.Response{}
}

func (st *stock) setKeep(t *Tx, keep int64) {
	st.trash.startClock(t)
	st.trash.set(t, attr.StockAccount, keep)
	// With a Keep of 0 the copies are freed at once, unlike the names in a trash.
	st.trash.bins[attr.StockAccount].Keep = keep
}

func (st *stock) keep() int64 { return st.trash.bins[attr.StockAccount].GetKeep() }

// keepIn returns for how long a further Raft group is to keep copies. One that drains keeps none, so that it can get
// empty.
func (st *stock) keepIn(group uint32) int64 {
	if st.cluster.groups.table.Find(group).GetState() > grouppb.Group_ACTIVE {
		return 0
	}
	return st.keep()
}

// list returns how an inode with a recorded hash is indexed in the stock.
func (st *stock) list(t *Tx, n *Inode) shelf {
	if !n.IsRegular() || n.Size == 0 {
		return shelf{}
	}
	l := shelf{uid: n.UID, pool: n.Layout.Pool, size: n.Size}
	if len(st.public) > 0 {
		var err error
		l.public, err = t.isPublic(n)
		t.fail(err)
	}
	return l
}

// eachWanted is like eachRoute, for the files of a command on the stock. do also returns how many extents it has
// shared, and the command ends after cloneStep of them.
func eachWanted(all []*metapb.Wanted, do func(*metapb.Wanted) (int, *metapb.Response)) *metapb.Response {
	rep := &metapb.SubtreeReply{}
	for i, budget := 0, cloneStep; i < len(all) && budget > 0; i++ {
		extents, no := do(all[i])
		if no.GetDelegated() != 0 && i == 0 {
			return no
		} else if no.GetDelegated() != 0 {
			break
		}
		rep.Outcomes, budget = append(rep.Outcomes, no.GetStatus()), budget-extents
	}
	return &metapb.Response{Subtree: rep}
}

func (st *stock) cloneWanted(t *Tx, v visitor, dir *Inode, op *metapb.TakeStock) *metapb.Response {
	if no := badWanted(op.GetAll(), true); no != nil {
		return no
	}
	if held := st.grants.inTheWay(t, 0, dir.Inode); held != 0 {
		return &metapb.Response{Delegated: uint64(held)}
	}
	if !v.may(dir, permit.Write|permit.Search) {
		return metapb.Refused(wire.StatusAccess)
	}
	return eachWanted(op.GetAll(), func(w *metapb.Wanted) (int, *metapb.Response) {
		from, err := t.supplyFor(v.UID, dir.Layout.Pool, w)
		if t.fail(err); from.Inode == nil || t.damage.isDamaged(t, t.reader, from.Inode) { // hashed bytes were synced
			return 0, metapb.Refused(wire.StatusNotFound)
		}
		return len(from.extents), st.cloneOne(t, v, dir.Inode, w, from)
	})
}

// cloneOne makes a clone in a directory, unless it returns a refusal.
func (st *stock) cloneOne(t *Tx, v visitor, in rfs.InodeID, w *metapb.Wanted, from supply) *metapb.Response {
	dir, p, status := t.vacant(uint64(in), w.GetName())
	if status != wire.StatusOK {
		return metapb.Refused(status)
	}
	create := &metapb.Create{Mode: w.GetMode() & attr.Permissions, Uid: v.UID, Gid: v.GID}
	if v.InGroup(w.GetGid()) {
		create.Gid = w.GetGid()
	}
	for _, id := range attr.AccountsOfNew(&dir.Attr, create) {
		if no := st.accounts.allows(t, id, attr.Quota{Bytes: from.Size, Files: 1}); no != nil {
			return no
		}
	}
	n, no := st.names.newFile(t, dir, create, t.index<<32^st.cluster.counters.NextInode)
	if no != nil {
		return no
	}
	st.fill(t, n, from)
	n.Mtime = w.GetMtime()
	t.noteUse(n)
	t.putEntry(dir.Inode, p, w.GetName(), n)
	t.putNode(n)
	t.touchDir(dir, 1)
	st.streams.note(t, unix.IN_CREATE|unix.IN_CLOSE_WRITE, dir, w.GetName(), n)
	t.putHash(n.Inode, hash{stamp: t.index, sum: w.GetSum(), listed: st.list(t, n)})
	if bin := st.bin(); bin != nil && from.kept {
		st.dropGhost(t, from.Inode)
		st.addGhost(t, bin, from.Inode)
	} else if bin != nil {
		st.keepCopy(t, bin, v.UID, from, w.GetSum())
	}
	return nil
}

// fill gives a new file the bytes of a supply. If these are in a pack, the file becomes a packed file, too, so that
// clients read it together with its neighbours. The caller stores n.
func (st *stock) fill(t *Tx, n *Inode, from supply) {
	if from.Place.Pack != 0 {
		st.packs.share(t, n, from.Inode)
	} else {
		st.clones.extents.seal(t, from.Inode)
		st.clones.share(t, n, from.Inode, from.extents, attr.Range{To: from.Size}, 0)
	}
	t.noteContent(n)
}

func (st *stock) add(t *Tx, v visitor, dir *Inode, op *metapb.AddStock) *metapb.Response {
	if no := badWanted(op.GetAll(), false); no != nil {
		return no
	}
	if !v.may(dir, permit.Search) {
		return metapb.Refused(wire.StatusAccess)
	}
	return eachWanted(op.GetAll(), func(w *metapb.Wanted) (int, *metapb.Response) {
		n := t.readNode(t.findEntry(dir.Inode, w.GetName()).ent.inode)
		if n == nil || !n.IsRegular() || !v.ActsAsOwner(&n.Attr) {
			return 0, metapb.Refused(wire.StatusNotFound)
		}
		h := t.readHash(n.Inode)
		if !h.isOf(w) {
			return 0, metapb.Refused(wire.StatusNotFound)
		}
		if l := st.list(t, n); l != h.listed {
			h.listed = l
			t.putHash(n.Inode, h)
		}
		switch {
		case !op.GetKeep() && !h.listed.public:
			return 0, metapb.Refused(wire.StatusAccess)
		case !op.GetKeep() || st.bin() == nil || n.Size == 0:
			return 0, nil
		}
		return st.keepAnew(t, n, h.sum), nil
	})
}

// keepAnew makes a kept copy of a file. It replaces any older copy, whose bytes may be damaged. It returns how many
// extents it has shared or dropped.
func (st *stock) keepAnew(t *Tx, n *Inode, sum []byte) int {
	from, ok, err := t.supplyOf(n)
	ok = ok && !t.damage.mayBeDamaged(t, t.reader, n)
	if t.fail(err); !ok {
		return len(from.extents)
	}
	old, err := t.supplyFor(n.UID, n.Layout.Pool, &metapb.Wanted{Size: n.Size, Sum: sum})
	if t.fail(err); old.kept {
		st.dropGhost(t, old.Inode)
		st.names.dropNode(t, old.Inode)
	}
	st.keepCopy(t, st.bin(), n.UID, from, sum)
	return len(from.extents) + len(old.extents)
}

// bin returns the trash that holds the kept copies, or nil if keeping copies is turned off.
func (st *stock) bin() *metapb.Trash {
	if bin := st.trash.bins[attr.StockAccount]; !bin.GetOff() {
		return bin
	}
	return nil
}

// keepCopy makes a kept copy for a user. It goes into an account without snapshots, which would otherwise hold its
// bytes.
func (st *stock) keepCopy(t *Tx, bin *metapb.Trash, uid uint32, from supply, sum []byte) {
	ino := rfs.InodeID(st.cluster.newInodes(1))
	st.cluster.counters.Inodes++
	n := &Inode{plain: true, reach: 1, Attr: attr.New(&attr.Attr{Account: attr.StockAccount}, ino, attr.TypeFile|0o400, uid, 0, t.now)}
	n.Nlink, n.Layout, n.Change, n.ext.trashed = 0, from.Layout, t.index, true
	t.damage.settle(t, n)
	st.fill(t, n, from)
	st.addGhost(t, bin, n)
	t.putHash(ino, hash{stamp: t.index, sum: sum, listed: shelf{uid: uid, pool: n.Layout.Pool, size: n.Size, kept: true}})
}

// addGhost makes n the youngest kept copy, and stores it.
func (st *stock) addGhost(t *Tx, bin *metapb.Trash, n *Inode) {
	st.trash.add(t, bin, ghost{ghostKey: ghostKey{dir: attr.StockAccount, hash: uint64(n.Inode)}}, n)
	t.putQuietly(n)
}

// dropGhost takes the ghost of a kept copy away. The caller stores or drops n.
func (st *stock) dropGhost(t *Tx, n *Inode) {
	t.fail(t.scan(keyOf(t.half, kGhost).ino(attr.StockAccount).ino(n.Inode), nil, func(k, v []byte) (bool, error) {
		g, err := decodeGhost(ghostKeyAt(k), v)
		if err == nil {
			st.trash.removeGhost(t, &g, n)
		}
		return false, err
	}))
}
