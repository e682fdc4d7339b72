package state

import (
	"bytes"
	"cmp"
	"fmt"

	"rfs"
	"rfs/internal/invariants"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Commands on names. Each checks everything before it changes anything.

// readDir returns a directory, or why the inode is not one.
func (t *Tx) readDir(ino rfs.InodeID) (*Inode, wire.Status) {
	n := t.readNode(ino)
	switch {
	case n == nil || n.IsDir() && n.Nlink == 0: // it belongs to a space that is being removed
		return nil, wire.StatusNotFound
	case !n.IsDir():
		return nil, wire.StatusNotDir
	}
	return n, wire.StatusOK
}

// vacant returns the directory and the free place for a new name in it.
func (t *Tx) vacant(dir uint64, name []byte) (*Inode, place, wire.Status) {
	if st := attr.CheckName(name); st != wire.StatusOK {
		return nil, place{}, st
	}
	d, st := t.readDir(rfs.InodeID(dir))
	if st != wire.StatusOK {
		return nil, place{}, st
	}
	t.cache.noteMaking(d)
	p := t.findEntry(d.Inode, name)
	if invariants.Enabled && p.ent.typ == 0 && p.cookie != 0 {
		stored := reader{r: t.r, half: t.half} // without the cache
		if v, err := stored.get(keyOf(t.half, kEntry).ino(d.Inode).u64(p.cookie)); v != nil || err != nil {
			panic(fmt.Sprintf("name %q in %v has no free place at %x: %x, %v", name, d.Inode, p.cookie, v, err))
		}
	}
	switch {
	case p.ent.typ != 0:
		return d, p, wire.StatusExist
	case p.cookie == 0 && p.held == 0:
		return d, p, wire.StatusNoSpace // 256 names of one hash
	}
	return d, p, wire.StatusOK
}

// putEntry writes an entry into its place, or the held one before it.
func (t *Tx) putEntry(dir rfs.InodeID, p place, name []byte, n *Inode) {
	at := func(cookie uint64) key { return keyOf(t.half, kEntry).ino(dir).u64(cookie) }
	x := dirent{typ: uint8(n.Type() >> 12), more: p.ent.more, inode: n.Inode, name: name}
	switch {
	case p.ent.typ != 0:
	case p.held != 0:
		p.cookie, x.more = p.held, true
	case p.cookie%cookieNumbers != 0:
		last, err := decodeDirent(t.read(at(p.cookie - 1)))
		t.fail(err)
		last.more = true
		t.set(at(p.cookie-1), last.encode())
	}
	t.set(at(p.cookie), x.encode())
}

// delEntry removes an entry. If a higher place of its hash is taken, this one
// is held; else the held ones just below go too.
func (t *Tx) delEntry(dir rfs.InodeID, p place) {
	at := func(cookie uint64) key { return keyOf(t.half, kEntry).ino(dir).u64(cookie) }
	if p.ent.more && t.read(at(p.cookie+1)) != nil {
		t.set(at(p.cookie), (&dirent{more: true}).encode())
		return
	}
	for c := p.cookie; ; c-- {
		t.del(at(c))
		if c%cookieNumbers == 0 {
			return
		}
		x, err := decodeDirent(t.read(at(c - 1)))
		if err != nil || x.typ != 0 {
			t.fail(err)
			return
		}
	}
}

// touchDir stores a directory to which so many entries were added.
func (t *Tx) touchDir(d *Inode, entries int64) {
	d.Touch(entries, t.now)
	t.putNode(d)
}

// newNode makes an inode in dir.
func (s *Machine) newNode(t *Tx, dir *Inode, typ uint32, op attr.Creation) *Inode {
	ino := op.GetMade().GetInode()
	if ino == 0 {
		ino = s.counters.NextInode
		s.counters.NextInode++
	}
	s.counters.Inodes++
	n := &Inode{plain: true, Attr: attr.New(&dir.Attr, rfs.InodeID(ino), typ|op.GetMode()&^attr.TypeMask, op.GetUid(), op.GetGid(), t.now)}
	if t.told {
		for _, id := range n.Accounts() {
			t.spend(id, attr.Quota{Files: 1})
		}
	}
	if s.cmap.Has(placement.Version2) {
		t.inherit(dir, n, op.GetUmask())
		if n.IsRegular() {
			n.reach = 1
		}
	}
	return n
}

// layoutFor returns where a new file of dir begins: where its client said, or by a choice of its own.
func (s *Machine) layoutFor(dir *Inode, made *metapb.Made, pick uint64) (rfs.Layout, *metapb.Response) {
	p := s.cmap.Pool(dir.Layout.Pool)
	switch {
	case p == nil:
		return rfs.Layout{}, metapb.Refuse(wire.StatusNoSpace, "there is no pool %d to put files in: make one (rfs pool create)", dir.Layout.Pool)
	case made == nil:
		return p.Layout(attr.ChooseStart(s.cmap, p, pick)), nil
	case made.GetStart() >= uint32(len(p.Slots)):
		return rfs.Layout{}, metapb.Refuse(wire.StatusInvalid, "pool %d has %d slots, and none of number %d", p.ID, len(p.Slots), made.GetStart())
	}
	return p.Layout(rfs.SlotID(made.GetStart())), nil
}

func (s *Machine) create(t *Tx, id rfs.SessionID, op *metapb.Create, pick uint64) *metapb.Response {
	if op.GetOpen() != 0 && id == 0 {
		return metapb.Refuse(wire.StatusInvalid, "only a session can open files")
	}
	if !s.useNumber(t, id, op.GetMade()) {
		return metapb.Refused(wire.StatusInvalid)
	}
	if len(op.GetName()) == 0 {
		return s.createUnnamed(t, id, op, pick)
	}
	name := lastName(op)
	d, p, st := t.vacant(op.GetParent(), name)
	if st == wire.StatusExist && !op.GetExcl() {
		return s.createExisting(t, id, op, p)
	}
	if st != wire.StatusOK {
		return metapb.Refused(st)
	}
	l, refusal := s.layoutFor(d, op.GetMade(), pick)
	if refusal == nil {
		refusal = t.allowsNew(d, op)
	}
	if refusal != nil {
		return refusal
	}
	n := s.newNode(t, d, attr.TypeFile, op)
	n.Layout = l
	if c := op.GetCommit(); c != nil {
		n.Commit(c)
		s.countPacked(t, n)
		for _, id := range n.Accounts() {
			t.spend(id, attr.Quota{Bytes: n.Size})
		}
	}
	if op.GetPack() {
		s.dropUnused(t, n)
	}
	t.touchDir(d, 1)
	answers := s.finishNew(t, n, op.GetThen())
	t.putNode(n)
	t.putEntry(d.Inode, p, name, n)
	rep := &metapb.Response{Attr: attr.ToPB(&n.Attr), Open: &metapb.OpenResult{Created: true}, Batch: answers}
	if op.GetOpen() != 0 {
		s.addOpener(t, id, n.Inode, attr.OpenMode(op.GetOpen()), rep.Open)
	}
	return rep
}

// lastName returns the name that a new file has after all of the command.
func lastName(op *metapb.Create) []byte {
	name := op.GetName()
	for _, next := range op.GetThen() {
		if to := next.GetRename(); to != nil {
			name = to.GetNewName()
		}
	}
	return name
}

// finishNew does to a new inode what its session did after it had made it. It returns nil, or all answers if one is a refusal.
func (s *Machine) finishNew(t *Tx, n *Inode, then []*metapb.Command) (answers []*metapb.Response) {
	refused := false
	for _, cmd := range then {
		t.now = cmd.GetTime()
		rep := &metapb.Response{}
		switch op := cmd.GetOp().(type) {
		case *metapb.Command_Rename: // lastName has seen to the name, and the session tells the directory's times
			n.Ctime = t.now
		case *metapb.Command_Setattr:
			if c := op.Setattr.GetCommit(); c != nil {
				s.commitTo(t, n, c)
			}
			if no := t.mayGive(n, op.Setattr); no != nil {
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
		answers, refused = append(answers, rep), refused || rep.GetStatus() != 0
	}
	if !refused {
		return nil
	}
	return answers
}

// createUnnamed makes a file without name, open, that may get one by link.
func (s *Machine) createUnnamed(t *Tx, id rfs.SessionID, op *metapb.Create, pick uint64) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetParent()))
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case op.GetOpen() == 0:
		return metapb.Refuse(wire.StatusInvalid, "a file without name is gone when it is not open")
	}
	l, refusal := s.layoutFor(d, op.GetMade(), pick)
	if refusal == nil {
		refusal = t.allowsNew(d, op)
	}
	if refusal != nil {
		return refusal
	}
	n := s.newNode(t, d, attr.TypeFile, op)
	n.Layout, n.Nlink, n.Parent, n.unnamed = l, 0, 0, true
	t.putNode(n)
	rep := &metapb.Response{Attr: attr.ToPB(&n.Attr), Open: &metapb.OpenResult{Created: true}}
	s.addOpener(t, id, n.Inode, attr.OpenMode(op.GetOpen()), rep.Open)
	return rep
}

// createExisting is create of a name that is there: it opens the file.
func (s *Machine) createExisting(t *Tx, id rfs.SessionID, op *metapb.Create, p place) *metapb.Response {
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
	return s.open(t, id, &metapb.Open{Inode: uint64(p.ent.inode), Mode: op.GetOpen()})
}

func (s *Machine) mknod(t *Tx, id rfs.SessionID, op *metapb.Mknod, pick uint64) *metapb.Response {
	if !s.useNumber(t, id, op.GetMade()) {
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
	var l rfs.Layout
	if typ == attr.TypeFile {
		var refusal *metapb.Response
		if l, refusal = s.layoutFor(d, op.GetMade(), pick); refusal != nil {
			return refusal
		}
	}
	if no := t.allowsNew(d, op); no != nil {
		return no
	}
	n := s.newNode(t, d, typ, op)
	n.Rdev = op.GetRdev()
	switch n.Type() {
	case attr.TypeFile:
		n.Layout = l
	case attr.TypeLink:
		n.target = string(op.GetTarget())
		n.Size = int64(len(n.target))
	case attr.TypeDir:
		d.Nlink++
	}
	t.putNode(n)
	t.putEntry(d.Inode, p, op.GetName(), n)
	t.touchDir(d, 1)
	if op.GetMade().GetDelegated() && n.IsDir() && id != 0 {
		s.grantNames(t, id, n.Inode, false)
	}
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

func (s *Machine) link(t *Tx, op *metapb.Link) *metapb.Response {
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
	if no := t.mayLink(n, d); no != nil {
		return no
	}
	n.Nlink++
	n.Parent = 0
	if n.unnamed {
		s.adopt(t, n, d)
		n.Parent, n.unnamed = d.Inode, false
	}
	n.Ctime = t.now
	t.putNode(n)
	t.putEntry(d.Inode, p, op.GetName(), n)
	t.touchDir(d, 1)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

func (s *Machine) unlink(t *Tx, op *metapb.Unlink) *metapb.Response {
	d, st := t.readDir(rfs.InodeID(op.GetParent()))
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
		return metapb.Refuse(wire.StatusInternal, "entry %q of %v names inode %v, which is not there", op.GetName(), d.Inode, p.ent.inode)
	case n.IsDir() && !op.GetDir():
		return metapb.Refused(wire.StatusIsDir)
	case !n.IsDir() && op.GetDir():
		return metapb.Refused(wire.StatusNotDir)
	case n.IsDir() && n.Size > 0:
		return metapb.Refused(wire.StatusNotEmpty)
	}
	if n.IsDir() {
		d.Nlink--
	}
	t.delEntry(d.Inode, p)
	t.touchDir(d, -1)
	s.dropLink(t, n)
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// dropLink removes one name of n. An inode without names is deleted, unless it is open.
func (s *Machine) dropLink(t *Tx, n *Inode) {
	n.Nlink--
	if n.IsDir() {
		n.Nlink = 0
		s.revokeNames(t, n.Inode)
	}
	n.Ctime = t.now
	if n.Nlink == 0 && len(s.opens[n.Inode]) == 0 {
		s.dropNode(t, n)
		return
	}
	t.putNode(n)
}

// dropNode removes an inode that has no name and is not open, and queues its
// shards for deletion, if there can be any.
func (s *Machine) dropNode(t *Tx, n *Inode) {
	ino := n.Inode
	t.del(keyOf(t.half, kInode).ino(ino))
	t.recount(n, counted{})
	s.counters.Inodes--
	if !n.plain {
		t.fail(t.scan(keyOf(t.half, kXattr).ino(ino), nil, func(k, _ []byte) (bool, error) {
			t.del(keyOf(t.half, kXattr).bytes(k))
			return true, nil
		}))
	}
	for _, tr := range n.Trims {
		t.del(keyOf(t.half, kTrim).ino(ino).tag(tr.Tag))
	}
	n.Place = attr.Place{}
	s.countPacked(t, n)
	s.dropRecover(t, ino)
	s.dropLocks(t, ino)
	s.dropUncounted(t, ino)
	s.dropCut(t, ino)
	if n.IsRegular() && n.written {
		p := &Purge{Inode: ino, Layout: n.Layout}
		if n.reach > 0 {
			p.Stripes = max(n.reach-1, 1)
		}
		s.addPurge(t, p)
	}
}

// within reports whether dir is the directory ino or below it.
func (t *Tx) within(dir *Inode, ino rfs.InodeID) bool {
	for n := dir; n != nil; n = t.readNode(n.Parent) {
		if n.Inode == ino {
			return true
		}
		if n.Inode == rfs.RootInode {
			return false
		}
	}
	return false
}

func (s *Machine) rename(t *Tx, id rfs.SessionID, op *metapb.Rename) *metapb.Response {
	flags := attr.RenameFlags(op.GetFlags()) &^ attr.RenameHold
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
		return metapb.Refuse(wire.StatusInternal, "entry %q of %v names inode %v, which is not there", op.GetName(), d.Inode, from.ent.inode)
	}
	var old *Inode
	if to.ent.typ != 0 {
		if old = t.readNode(to.ent.inode); old == nil {
			return metapb.Refuse(wire.StatusInternal, "entry %q of %v names inode %v, which is not there", op.GetNewName(), nd.Inode, to.ent.inode)
		}
	}
	if n.IsDir() && d != nd && t.within(nd, n.Inode) {
		return metapb.Refused(wire.StatusInvalid)
	}
	if flags == attr.RenameExchange {
		return s.exchange(t, d, nd, n, old, from, to)
	}
	return s.move(t, id, d, nd, n, old, from, to, op)
}

// exchange swaps the inodes of two entries.
func (s *Machine) exchange(t *Tx, d, nd, n, old *Inode, from, to place) *metapb.Response {
	switch {
	case old == nil:
		return metapb.Refused(wire.StatusNotFound)
	case old.Inode == n.Inode:
		return &metapb.Response{}
	case old.IsDir() && d != nd && t.within(d, old.Inode):
		return metapb.Refused(wire.StatusInvalid)
	}
	if no := cmp.Or(t.mayMove(n, d, nd), t.mayMove(old, nd, d)); no != nil {
		return no
	}
	s.reparent(t, n, d, nd)
	s.reparent(t, old, nd, d)
	n.Ctime, old.Ctime = t.now, t.now
	t.putNode(n)
	t.putNode(old)
	t.putEntry(d.Inode, from, from.ent.name, old)
	t.putEntry(nd.Inode, to, to.ent.name, n)
	s.touchBoth(t, d, nd, 0, 0)
	return &metapb.Response{Entries: append(movedDir(n), movedDir(old)...)}
}

// movedDir lists n in an answer if it is a directory. It may be delegated to the session that asked, which then has old
// attributes of it.
func movedDir(n *Inode) []*metapb.DirEntry {
	if !n.IsDir() {
		return nil
	}
	return []*metapb.DirEntry{{Inode: uint64(n.Inode), Type: attr.TypeDir}}
}

// reparent notes the directory that now has n, and moves the link that the ".." of a directory is.
func (s *Machine) reparent(t *Tx, n, from, to *Inode) {
	s.adopt(t, n, to)
	if n.IsDir() {
		from.Nlink--
		to.Nlink++
	}
	if n.Parent != 0 {
		n.Parent = to.Inode
	}
}

func (s *Machine) touchBoth(t *Tx, d, nd *Inode, gone, come int64) {
	if d == nd {
		t.touchDir(d, gone+come)
		return
	}
	t.touchDir(d, gone)
	t.touchDir(nd, come)
}

// move gives n the new name. An inode that had the name loses it. If the session asks for that, it gets the inode
// opened.
func (s *Machine) move(t *Tx, id rfs.SessionID, d, nd, n, old *Inode, from, to place, op *metapb.Rename) *metapb.Response {
	flags := attr.RenameFlags(op.GetFlags())
	switch {
	case old == nil && to.cookie == 0 && to.held == 0:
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
	case old.IsDir() && old.Size > 0:
		return metapb.Refused(wire.StatusNotEmpty)
	}
	if no := t.mayMove(n, d, nd); no != nil {
		return no
	}
	s.reparent(t, n, d, nd)
	n.Ctime = t.now
	t.putNode(n)
	t.putEntry(nd.Inode, to, op.GetNewName(), n)
	t.delEntry(d.Inode, from)
	come, rep := int64(1), &metapb.Response{Entries: movedDir(n)}
	if old != nil {
		come = 0
		if old.IsDir() {
			nd.Nlink--
			rep.Entries = append(rep.Entries, movedDir(old)...)
		}
		if flags&attr.RenameHold != 0 && id != 0 && old.IsRegular() && old.Nlink == 1 && len(s.opens[old.Inode]) == 0 {
			rep.Attr, rep.Open = attr.ToPB(&old.Attr), &metapb.OpenResult{}
			s.addOpener(t, id, old.Inode, attr.OpenRead, rep.Open)
			old.replaced = s.cmap.Has(placement.Version3)
		}
		s.dropLink(t, old)
	}
	s.touchBoth(t, d, nd, -1, come)
	return rep
}
