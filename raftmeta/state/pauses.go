package state

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// pauses owns the pauses of files and accounts. A snapshot or a clone needs a moment at which the service knows all
// changes, and none is under way:
//
//	a pause begins    no session becomes a writer there, or gets a directory for changes. Such commands wait
//	the leader        recalls the delegations, and has each writer yield: it ends its changes, and gives the file up
//	                  like an idle session
//	nobody is left    one command takes the snapshot or makes the clone, and ends the pause
//
// A writer that has yielded opens the file again before its next change. That Open gives the file a new object
// (extents.thaw).
type pauses struct {
	*store
	grants *grants

	all      map[rfs.InodeID]*metapb.Pause // by file or account
	accounts int                           // number of paused accounts
}

func (ps *pauses) load(r reader) error {
	ps.all, ps.accounts = map[rfs.InodeID]*metapb.Pause{}, 0
	return r.loadAll(loader{kPause, func(k, v []byte) error {
		p := new(metapb.Pause)
		err := decodeMessage(v, p)
		if ps.all[inoAt(k)] = p; p.GetAccount() {
			ps.accounts++
		}
		return err
	}})
}

func (ps *pauses) put(t *Tx, p *metapb.Pause) {
	if ps.all[rfs.InodeID(p.GetObject())] = p; p.GetAccount() {
		ps.accounts++
	}
	t.setMessage(keyOf(t.half, kPause).u64(p.GetObject()), p)
	t.effects.Opens, t.effects.Queued = append(t.effects.Opens, rfs.InodeID(p.GetObject())), true
}

func (ps *pauses) end(t *Tx, p *metapb.Pause) {
	if delete(ps.all, rfs.InodeID(p.GetObject())); p.GetAccount() {
		ps.accounts--
	}
	t.del(keyOf(t.half, kPause).u64(p.GetObject()))
	t.effects.Opens = append(t.effects.Opens, rfs.InodeID(p.GetObject()))
}

// awaitFile is called before a file is cloned. It returns nil if the file has no writer. Otherwise it pauses the file,
// and returns the answer to the command.
func (ps *pauses) awaitFile(t *Tx, ino rfs.InodeID) *metapb.Response {
	switch p := ps.all[ino]; {
	case ps.isQuiet(ino):
		if p != nil {
			ps.end(t, p)
		}
		return nil
	case p.GetFailed():
		return metapb.Refused(wire.StatusUnsupported)
	case p == nil:
		ps.put(t, &metapb.Pause{Object: uint64(ino), Index: t.index})
	}
	return &metapb.Response{Paused: uint64(ino)}
}

func (ps *pauses) isQuiet(ino rfs.InodeID) bool {
	_, writers := ps.grants.users(ino)
	return !writers && !ps.grants.recovers(ino)
}

// over returns the pause that covers an inode, or nil. The inode may be nil.
func (ps *pauses) over(n *Inode) *metapb.Pause {
	if n == nil {
		return nil
	}
	if p := ps.all[n.Inode]; p != nil && !p.GetFailed() {
		return p
	}
	return ps.all[home(n.Account)]
}

// inTheWay returns the pause that a command has to wait for, or nil. A command waits if it could add a writer to a
// paused file or account. That includes moving a file into the account, because the file may be open for writing.
func (ps *pauses) inTheWay(t *Tx, cmd *metapb.Command) *metapb.Pause {
	if len(ps.all) == 0 {
		return nil
	}
	at := attr.Subjects(cmd)
	first := t.readNode(rfs.InodeID(at[0].Inode))
	opens := func(n *Inode, mode uint32) *metapb.Pause {
		if n == nil || ps.grants.reads(t.session, &metapb.Open{Inode: uint64(n.Inode), Mode: mode}) {
			return nil
		}
		return ps.over(n)
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Open:
		return opens(first, op.Open.GetMode())
	case *metapb.Command_Create:
		return opens(cmp.Or(t.readNode(t.findEntry(rfs.InodeID(at[0].Inode), at[0].Name).ent.inode), first), op.Create.GetOpen())
	case *metapb.Command_Rename, *metapb.Command_Link:
		if second := t.readNode(rfs.InodeID(at[1].Inode)); first != nil && second != nil && first.Account != second.Account {
			return cmp.Or(ps.all[home(first.Account)], ps.all[home(second.Account)])
		}
	case *metapb.Command_SetQuota:
		if first != nil {
			return cmp.Or(ps.over(first), ps.over(t.readNode(first.Parent)))
		}
	}
	return nil
}

// refuses reports whether a Delegate would let a session change what is paused. A link group may have files of any
// account.
func (ps *pauses) refuses(t *Tx, op *metapb.Delegate) bool {
	dir := rfs.InodeID(op.GetInode())
	return ps.accounts > 0 && !op.GetShared() && (attr.IsGroup(dir) || ps.over(t.readNode(dir)) != nil)
}

// yielded marks a writer as idle, if the pause that caused the recall still lasts. In that case no Open of the file
// can have been applied since the recall.
func (ps *pauses) yielded(t *Tx, id rfs.SessionID, op *metapb.RecallDone) {
	ino := rfs.InodeID(op.GetInode())
	n, o := t.readNode(ino), ps.grants.opens[ino][id]
	if n == nil || !o.writes() {
		return
	}
	for _, p := range [...]*metapb.Pause{ps.all[ino], ps.all[home(n.Account)]} {
		if p != nil && !p.GetFailed() && p.GetIndex() <= op.GetAt() {
			o.idle, o.cache = true, attr.CacheNone
			ps.grants.put(t, id, ino, o)
			return
		}
	}
}

// writes reports whether the session may change a file's bytes without another Open.
func (o *open) writes() bool {
	return o != nil && o.writers > 0 && !o.idle && o.cache != attr.CacheNames
}

// Waits reports whether a command that was blocked by the pause of a file or account would still be blocked.
func (ps *pauses) Waits(cmd *metapb.Command, object rfs.InodeID) bool {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	p := ps.all[object]
	return p != nil && !p.GetFailed() && (cmd.GetClone() == nil || !ps.isQuiet(object))
}

// A Drain is a pause, with what it still waits for.
type Drain struct {
	*metapb.Pause
	Names, Writes map[rfs.InodeID][]Grant // to be recalled
	Dead          bool                    // a writer has died, and the size of its file is not known yet
}

// IsOver reports whether the pause has nothing left to wait for.
func (d *Drain) IsOver() bool { return len(d.Names)+len(d.Writes) == 0 && !d.Dead }

// Homes caches the accounts of inodes between calls of Drains, until another pause begins. That is safe because no
// file with a writer can move into a paused account.
type Homes struct {
	since uint64
	of    map[rfs.InodeID]rfs.InodeID
}

// Drains returns all pauses as of one applied index. A pause may also list grants that have just ended.
func (ps *pauses) Drains(homes *Homes) (all []*Drain, index uint64, err error) {
	var view View
	byObject, newest := map[rfs.InodeID]*Drain{}, uint64(0)
	changers := ps.changers(func() {
		for _, object := range slices.Sorted(maps.Keys(ps.all)) {
			d := &Drain{Pause: proto.CloneOf(ps.all[object])}
			d.Names, d.Writes = map[rfs.InodeID][]Grant{}, map[rfs.InodeID][]Grant{}
			all, byObject[object], newest = append(all, d), d, max(newest, d.GetIndex())
		}
		if len(all) > 0 {
			view, index = ps.view(), ps.index
		}
	})
	if len(all) == 0 {
		*homes = Homes{}
		return nil, 0, nil
	}
	defer view.Close()
	if newest > homes.since {
		*homes = Homes{newest, map[rfs.InodeID]rfs.InodeID{}}
	}
	known := homes.of
	for _, c := range changers {
		if attr.IsGroup(c.inode) {
			for _, d := range all {
				if d.GetAccount() {
					d.add(c)
				}
			}
			continue
		}
		if known[c.inode] == 0 {
			n, err := view.anyNode(c.inode)
			if err != nil {
				return nil, 0, err
			}
			known[c.inode] = home(cmp.Or(n, new(Inode)).Account)
		}
		byObject[known[c.inode]].add(c)
		if !c.names {
			byObject[c.inode].add(c)
		}
	}
	return all, index, nil
}

// changers returns the changers of the paused files or, if an account is paused, of all inodes. It calls then with mu
// held, at a moment when there are no others.
func (ps *pauses) changers(then func()) (all []changer) {
	g := ps.grants
	ps.mu.RLock()
	if ps.accounts == 0 {
		defer ps.mu.RUnlock()
		for ino := range ps.all {
			all = g.appendChangers(all, ino)
			if _, dead := g.recover[ino]; dead {
				all = append(all, changer{inode: ino})
			}
		}
		then()
		return all
	}
	ps.mu.RUnlock()
	var dead []changer
	g.walkChanging(func(some []changer) { all = append(all, some...) }, func() {
		for ino := range g.recover {
			dead = append(dead, changer{inode: ino})
		}
		then()
	})
	return append(all, dead...)
}

// add notes a changer. d may be nil.
func (d *Drain) add(c changer) {
	switch {
	case d == nil:
	case c.Session == 0:
		d.Dead = true
	case c.names:
		d.Names[c.inode] = append(d.Names[c.inode], c.Grant)
	default:
		d.Writes[c.inode] = append(d.Writes[c.inode], c.Grant)
	}
}
