package state

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/tree/exclude"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
)

// A trash, a rule of the purge, a protection and a stream cover all below their directory, in any Raft group. A group
// knows only its own directories. So each top has a record of the settings above it (grouppb.Inherited), and a walk
// towards the root ends with that record:
//
//	group 0   /  (trash) -- jobs -- 4711: stub
//	group 1                         4711: top (inherits the trash) -- run -- out
//
// The leader of the stub's group sends the record again when a directory on the way moves, or gets other settings
// (package peering).

// noteWay records that the tops below a directory may inherit something new.
func (t *Tx) noteWay(dir rfs.InodeID) { t.effects.Ways = append(t.effects.Ways, dir) }

// inheritedAt returns the record of the top at or above a directory, or nil. The caller must not change it.
func (s *pathNode) inheritedAt() *grouppb.Inherited {
	for ; s != nil; s = s.up {
		if s.from != nil {
			return s.from
		}
	}
	return nil
}

// putTop replaces the record of a top, or deletes it if from is nil.
func (l *lineage) putTop(t *Tx, top rfs.InodeID, from *grouppb.Inherited) {
	l.countTop(t.inherited(top), -1)
	if l.countTop(from, 1); from == nil {
		t.del(topKey(t.half, top))
	} else {
		t.setMessage(topKey(t.half, top), from)
	}
	if at := l.paths[top]; at != nil {
		at.from = from
	}
	t.noteWay(top)
}

func (l *lineage) loadTop(_, v []byte) error {
	from := new(grouppb.Inherited)
	err := decodeMessage(v, from)
	l.countTop(from, 1)
	return err
}

func (l *lineage) countTop(from *grouppb.Inherited, sign int) {
	for _, group := range from.GetVia() {
		l.via[group] += sign
	}
	for _, x := range from.GetRules() {
		if older := x.GetRule().GetOlder(); !x.GetSpares() {
			if l.ages[older] += sign; l.ages[older] == 0 {
				delete(l.ages, older)
			}
		}
	}
}

// LiesBelow reports whether this Raft group has a directory below one of a further group.
func (l *lineage) LiesBelow(group uint32) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.via[group] > 0
}

// leastAge returns the least age at which an inherited rule removes files; 0: there is none.
func (l *lineage) leastAge() int64 {
	if len(l.ages) == 0 {
		return 0
	}
	return slices.Min(slices.Collect(maps.Keys(l.ages)))
}

// A heritage collects the settings on the way from the root to a directory. Its results share their parts, so nobody
// may change these.
type heritage struct {
	reader
	known   map[rfs.InodeID]*grouppb.Inherited // results of inside
	mirrors *names                             // nil outside a command
}

func newHeritage(r reader, mirrors *names) heritage {
	return heritage{r, map[rfs.InodeID]*grouppb.Inherited{}, mirrors}
}

// binAndStream returns those of a directory, or nil. The store gets them only at the end of a batch, so a command must
// read the mirrors.
func (h heritage) binAndStream(dir rfs.InodeID) (*metapb.Trash, *stream, error) {
	if h.mirrors != nil {
		return h.mirrors.trash.bins[dir], h.mirrors.streams.byAccount[dir], nil
	}
	bin := new(metapb.Trash)
	has, errBin := h.message(keyOf(h.half, kBin).ino(dir), bin)
	if !has {
		bin = nil
	}
	s, err := h.stream(dir)
	return bin, s, cmp.Or(errBin, err)
}

// below returns the settings that the directory ino gets from at, in which it has a name.
func (h heritage) below(at *pathNode, name []byte, ino rfs.InodeID) (*grouppb.Inherited, error) {
	up, err := h.inside(at)
	if err != nil {
		return nil, err
	}
	space := new(metapb.Job)
	isSpace, err := h.message(keyOf(h.half, kJob).ino(ino), space)
	from := &grouppb.Inherited{Trashes: up.GetTrashes(), Protected: up.GetProtected(), NoWatch: up.GetNoWatch(), Live: isSpace && isLive(space)}
	from.Job, from.Until, from.Via = space.GetLabel(), space.GetUntil(), up.GetVia()
	for _, x := range up.GetRules() {
		x = &grouppb.InheritedRule{Rule: x.GetRule(), Spares: x.GetSpares(), Way: joinPath(x.GetWay(), name)}
		if x.GetSpares() || from.GetLive() || name == nil || exclude.Exempt(x.GetRule().GetExempt()).Match(x.GetWay(), true) {
			x.Spares, x.Way = true, nil
		}
		from.Rules = append(from.Rules, x)
	}
	for _, x := range up.GetStreams() {
		from.Streams = append(from.Streams, &grouppb.InheritedStream{
			Account: x.GetAccount(), Epoch: x.GetEpoch(), Way: joinPath(x.GetWay(), name), Dirs: append(slices.Clip(x.GetDirs()), uint64(ino)),
		})
	}
	return from, err
}

func joinPath(dir, name []byte) []byte {
	if len(dir) == 0 {
		return slices.Clone(name)
	}
	return slices.Concat(dir, []byte("/"), name)
}

// inside returns the settings that apply in a directory.
func (h heritage) inside(at *pathNode) (all *grouppb.Inherited, err error) {
	switch {
	case at == nil:
		return nil, nil
	case h.known[at.dir] != nil:
		return h.known[at.dir], nil
	case at.from != nil:
		all = proto.CloneOf(at.from)
	default:
		if all, err = h.below(at.up, at.name, at.dir); err != nil {
			return nil, err
		}
	}
	h.known[at.dir] = all
	return all, h.addOwn(all, at.dir)
}

// addOwn adds the settings of a directory to those above it.
func (h heritage) addOwn(all *grouppb.Inherited, dir rfs.InodeID) error {
	rule, policy := new(metapb.AgeRule), new(metapb.Policy)
	bin, s, errBin := h.binAndStream(dir)
	hasRule, errRule := h.message(keyOf(h.half, kAgeRule).ino(dir), rule)
	_, errPolicy := h.message(keyOf(h.half, kPolicy).ino(dir), policy)
	n, errNode := h.anyNode(dir)
	if all.Protected = all.GetProtected() || policy.GetProtect(); n != nil && noAccount(n) == nil {
		all.NoWatch = policy.GetNoWatch()
	}
	if bin != nil {
		bin = &metapb.Trash{Account: bin.GetAccount(), Origin: bin.GetOrigin(), Keep: bin.GetKeep(), Off: bin.GetOff(), Protected: policy.GetProtect()}
		all.Trashes = append([]*metapb.Trash{bin}, all.Trashes...)
	}
	if hasRule {
		all.Rules = append([]*grouppb.InheritedRule{{Rule: rule, Spares: all.GetLive()}}, all.Rules...)
	}
	if s != nil {
		all.Streams = append(slices.Clip(all.Streams), &grouppb.InheritedStream{Account: uint64(dir), Epoch: s.first})
	}
	return cmp.Or(errBin, errRule, errPolicy, errNode)
}

// inheritedIn returns what a top gets from the directory d, in which it has a name. top is 0 if it has no number yet.
func (ns *names) inheritedIn(t *Tx, d *Inode, name []byte, top rfs.InodeID) *grouppb.Inherited {
	from, err := newHeritage(t.reader, ns).below(t.lineage.pathOf(t, d.Inode), name, top)
	if t.fail(err); from == nil {
		from = new(grouppb.Inherited)
	}
	from.Top, from.Outer, from.Account = uint64(top), uint64(d.Inode), uint64(d.Account)
	ns.sign(from)
	return from
}

// sign adds what the mirrors know to what a top inherits.
func (ns *names) sign(from *grouppb.Inherited) {
	limit := ns.accounts.limitOf(rfs.InodeID(from.GetAccount()))
	from.Group, from.Limit = ns.cluster.groups.number(), &metapb.Amount{Bytes: limit.Bytes, Files: limit.Files}
	if i, has := slices.BinarySearch(from.GetVia(), from.GetGroup()); !has && from.GetGroup() != 0 {
		from.Via = slices.Insert(slices.Clone(from.GetVia()), i, from.GetGroup())
	}
}

// Bequests returns the Bequests of those stubs that exist, and the directories on whose places and settings they
// depend.
func (s groupView) Bequests(stubs []rfs.InodeID) (all []groupstate.Bequest, ways []rfs.InodeID, _ error) {
	v := s.View()
	defer v.Close()
	h, paths := newHeritage(v.reader, nil), map[rfs.InodeID]*pathNode{}
	for _, ino := range stubs {
		n, err := v.anyNode(ino)
		if err != nil {
			return nil, nil, err
		} else if n == nil || !n.isStub() || n.Parent == 0 {
			continue
		}
		at, errPath := v.pathOrNearest(n.Parent, paths)
		_, name, errName := v.nameOf(n)
		from, err := h.below(at, name, ino)
		if err := cmp.Or(errPath, errName, err); err != nil {
			return nil, nil, err
		} else if at != nil {
			from.Top, from.Outer, from.Account = uint64(ino), uint64(n.Parent), uint64(n.Account)
			if n.Ctime != n.Btime {
				from.Renamed = n.Ctime
			}
			all = append(all, groupstate.Bequest{Inherited: from, To: n.group()})
		}
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, b := range all {
		s.names.sign(b.Inherited)
	}
	return all, slices.Collect(maps.Keys(paths)), nil
}

// pathOrNearest is like pathNode, but leads through directories in the trash, too. These have no names.
func (r reader) pathOrNearest(dir rfs.InodeID, known map[rfs.InodeID]*pathNode) (*pathNode, error) {
	if at, err := r.pathNode(dir, known); at != nil || err != nil {
		return at, err
	}
	d, err := r.anyNode(dir)
	if d == nil || !d.ext.trashed || err != nil {
		return nil, err
	}
	at := &pathNode{dir: dir}
	if at.from, err = r.inheritedBy(d); err == nil {
		at.up, err = r.pathOrNearest(d.Parent, known)
	}
	return at, err
}

// inheritedBy returns the record of a top, and nil for any other directory.
func (r reader) inheritedBy(d *Inode) (*grouppb.Inherited, error) {
	if !d.isTop() {
		return nil, nil
	}
	from := new(grouppb.Inherited)
	_, err := r.message(topKey(r.half, d.Inode), from)
	return from, err
}

// bounds returns the part of the root's policy that all accounts inherit.
func (ps *policies) bounds() *metapb.Policy {
	p := cmp.Or(proto.CloneOf(ps.stored[rfs.RootInode]), new(metapb.Policy))
	p.Protect, p.NoWatch = nil, nil
	return p
}

// stub returns the record of a stub.
func (t *Tx) stub(ino rfs.InodeID) *grouppb.Stub {
	x := new(grouppb.Stub)
	if v := t.read(keyOf(t.half, kStub).ino(ino)); len(v) > 0 {
		t.fail(decodeMessage(v, x))
	}
	return x
}

func (t *Tx) setStub(ino rfs.InodeID, x *grouppb.Stub) {
	t.setMessage(keyOf(t.half, kStub).ino(ino), x)
}

// listStub keeps the list of the accounts that stubs divide up to date. It is called for each change of a stub.
func (t *Tx) listStub(n *Inode) {
	x, account := t.stub(n.Inode), uint64(home(n.Account))
	if x.GetOwnAccount() || n.Nlink == 0 {
		account = 0
	}
	if x.GetDivides() == account {
		return
	}
	if x.GetDivides() != 0 {
		t.del(keyOf(t.half, kDivided).u64(x.GetDivides()).ino(n.Inode))
	}
	if x.Divides = account; account != 0 {
		t.set(keyOf(t.half, kDivided).u64(account).ino(n.Inode), nil)
	}
	t.setStub(n.Inode, x)
}

// divider returns a stub beyond which an account has files in another group, or 0.
func (r reader) divider(account rfs.InodeID) (stub rfs.InodeID, err error) {
	err = r.scan(keyOf(r.half, kDivided).ino(account), nil, func(k, _ []byte) (bool, error) {
		stub = rfs.InodeID(binary.BigEndian.Uint64(k[8:]))
		return false, nil
	})
	return stub, err
}

// hasBorders reports whether a directory is a stub, or has one below it. It looks at all stubs of the group.
func (t *Tx) hasBorders(dir *Inode) (has bool) {
	if dir.isStub() || dir.Nlink <= 2 {
		return dir.isStub()
	}
	t.fail(t.scan(keyOf(t.half, kStub), nil, func(k, _ []byte) (bool, error) {
		n := t.readNode(inoAt(k))
		has = n != nil && t.lineage.pathOf(t, n.Parent).isWithin(dir.Inode)
		return !has, nil
	}))
	return has
}
