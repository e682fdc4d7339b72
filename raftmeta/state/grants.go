package state

import (
	"maps"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// grants owns what sessions have open and what they may cache: files, delegated directories and link groups
// (delegate.go). It also knows the files whose writers have died.
//
// A session's cache mode of a file is part of the state: the mode that the session was granted last, or has
// acknowledged after a recall. The openers of a file may have:
//
//	one session                    read-write if it has the file open for writing, else read
//	more, none of them writing     read
//	more, some of them writing     none
//
// A session that does not use an open file for a while may give up its cache (a close with Idle). It then does not
// count as an opener, and must send another Open before it reads or writes again. When a session becomes eligible for
// a higher cache mode, the answers to its commits and getattrs say so (mayRegain). It gets that mode by sending
// another Open.
//
// An Open takes effect at once. Before the leader answers it, it recalls the caches of all sessions whose mode is now
// too high. The opening session may be one of them, because it may still have unwritten bytes from its earlier
// handles.
type grants struct {
	*store
	cluster  *cluster
	sessions *sessions
	lapses   *lapses

	opens            map[rfs.InodeID]map[rfs.SessionID]*open
	tallies          map[rfs.InodeID]tally    // summary counts over opens
	holdings         holdings                 // counts the opens of all sessions
	changing         changing                 // the inodes that sessions may change without the service
	recover          map[rfs.InodeID]recovery // files whose sizes are still to be recovered
	recoveries       map[rfs.InodeID]int      // counts those files by account; see recovery.count
	endedDelegations uint64                   // how many delegations have ended since the start
	trees            int                      // how many trees are delegated
	claims           atomic.Pointer[claims]   // nil while the replica does not lead
}

func (g *grants) load(r reader) error {
	g.opens, g.recover = map[rfs.InodeID]map[rfs.SessionID]*open{}, map[rfs.InodeID]recovery{}
	g.tallies, g.trees, g.recoveries = map[rfs.InodeID]tally{}, 0, map[rfs.InodeID]int{}
	g.holdings, g.changing.inodes = holdings{}, nil
	return r.loadAll(loader{kOpen, g.loadOpen}, loader{kRecover, g.loadRecover})
}

func (g *grants) loadOpen(k, v []byte) error {
	o, err := decodeOpen(v)
	if err == nil {
		g.addOpen(inoAt(k), sessionAt(k[8:]), o)
	}
	return err
}

func (g *grants) addOpen(ino rfs.InodeID, id rfs.SessionID, o *open) {
	if g.opens[ino] == nil {
		g.opens[ino] = map[rfs.SessionID]*open{}
		if attr.TopOf(ino) != 0 {
			g.trees++
		}
	}
	if old := g.opens[ino][id]; old != nil { // a directory is delegated again
		o.counted = old.counted
	}
	g.opens[ino][id] = o
	g.count(id, ino, o)
	if l := g.sessions.orLeftover(id); l != nil {
		l.opens[ino] = struct{}{}
	}
}

func openKey(half byte, ino rfs.InodeID, id rfs.SessionID) key {
	return keyOf(half, kOpen).ino(ino).u32(uint32(id))
}

// put stores a session's open record for a file.
func (g *grants) put(t *Tx, id rfs.SessionID, ino rfs.InodeID, o *open) {
	t.set(openKey(t.half, ino, id), o.encode())
	g.changed(t, id, ino, o)
}

// changed is called after a session's opens of a file have changed or ended. It wakes the requests that wait for the
// file.
func (g *grants) changed(t *Tx, id rfs.SessionID, ino rfs.InodeID, o *open) {
	t.effects.Opens = append(t.effects.Opens, ino)
	if g.count(id, ino, o) {
		t.effects.Left = append(t.effects.Left, Opener{id, ino})
	}
}

// addOpener records one more opening of the file, and puts the session's cache mode into res.
func (g *grants) addOpener(t *Tx, id rfs.SessionID, ino rfs.InodeID, mode attr.OpenMode, res *metapb.OpenResult) {
	o := g.opens[ino][id]
	if o == nil {
		o = &open{}
		g.addOpen(ino, id, o)
	}
	if o.add(mode); o.writers > 0 {
		g.lapses.noteUse(id, ino, attr.UseWrite)
	}
	o.idle = false
	g.count(id, ino, o)
	may := g.allowed(ino, id)
	if may >= o.cache { // a lower mode needs a recall, since only the session knows when it has dropped its cache
		o.cache, o.grant = may, t.index
	}
	g.put(t, id, ino, o)
	res.Cache, res.Grant = uint32(may), t.index
}

// closed stores the open counts that remain after a close, and reports whether no session has the inode open any more.
func (g *grants) closed(t *Tx, id rfs.SessionID, ino rfs.InodeID, o *open) (last bool) {
	if o.readers+o.writers > 0 {
		if o.writers == 0 {
			o.cache = min(o.cache, attr.CacheRead)
		}
		g.put(t, id, ino, o)
		return false
	}
	t.del(openKey(t.half, ino, id))
	delete(g.opens[ino], id)
	g.changed(t, id, ino, o)
	if o.cache == attr.CacheNames {
		g.endedDelegations++
	}
	g.claims.Load().left(Opener{id, ino})
	if l := g.sessions.orLeftover(id); l != nil {
		delete(l.opens, ino)
		g.sessions.dropLeftover(t, id, l)
	}
	if len(g.opens[ino]) > 0 {
		return false
	}
	if delete(g.opens, ino); attr.TopOf(ino) != 0 {
		g.trees--
	}
	return true
}

// lower lowers the cache mode of a session that answers a recall, unless it got a new grant since the recall.
func (g *grants) lower(t *Tx, id rfs.SessionID, op *metapb.RecallDone) {
	ino := rfs.InodeID(op.GetInode())
	if o := g.opens[ino][id]; o != nil && o.grant <= op.GetAt() {
		o.cache = min(o.cache, attr.CacheMode(op.GetMode()))
		g.put(t, id, ino, o)
	}
}

// users returns the one session that uses a file (0 if there are none or more), and whether any session may write to
// it. Idle openers do not count.
func (g *grants) users(ino rfs.InodeID) (only rfs.SessionID, writers bool) {
	t := g.tallies[ino]
	if t.users == 1 {
		only = t.xor
	}
	return only, t.writers > 0
}

// hasWriters reports whether several sessions may write to a file. Idle openers do not count.
func (g *grants) hasWriters(ino rfs.InodeID) bool { return g.tallies[ino].writers > 1 }

func modeOf(writes bool) grant.Mode {
	if writes {
		return grant.Write
	}
	return grant.Read
}

// mayCache returns the highest cache mode that a user of a file may have. alone says that it is the only user, and
// writers that some user may write.
func mayCache(alone, writers bool) attr.CacheMode {
	mode := modeOf(writers)
	if !alone && grant.File.Conflicts(mode, grant.Read) {
		return attr.CacheNone
	}
	return attr.CacheMode(mode)
}

// allowed returns the highest cache mode of a session that uses the file.
func (g *grants) allowed(ino rfs.InodeID, id rfs.SessionID) attr.CacheMode {
	only, writers := g.users(ino)
	return mayCache(id == only, writers)
}

// A Grant identifies a session that must lower its cache mode for an inode.
type Grant struct {
	Session rfs.SessionID
	Mode    attr.CacheMode // the highest mode that the session may keep
	Index   uint64         // Raft index of the grant
	Locks   bool           // the session manages the file's locks locally
}

// PendingRecalls returns the sessions that must lower their cache of a file, the applied index, and whether the file's
// size is still to be recovered.
func (g *grants) PendingRecalls(ino rfs.InodeID) (gs []Grant, index uint64, recovering bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	only, writers := g.users(ino)
	if t := g.tallies[ino]; only == 0 && !t.cachesMore(mayCache(false, writers)) {
		return nil, g.index, g.recovers(ino)
	}
	for id, o := range g.opens[ino] {
		if may := mayCache(id == only, writers); o.cache > may {
			gs = append(gs, Grant{Session: id, Mode: may, Index: o.grant})
		}
	}
	return gs, g.index, g.recovers(ino)
}

// MayRegain reports whether a session that uses a file is eligible for a higher cache mode.
func (g *grants) MayRegain(ino rfs.InodeID, id rfs.SessionID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mayRegain(ino, id)
}

// mayRegain is MayRegain for callers that hold mu.
func (g *grants) mayRegain(ino rfs.InodeID, id rfs.SessionID) bool {
	o := g.opens[ino][id]
	return o != nil && !o.idle && o.cache < attr.CacheReadWrite && o.cache < g.allowed(ino, id)
}

// isCached reports whether a session caches a file, and so relies on its position in a pack. Sessions without a cache
// check that position after each read.
func (g *grants) isCached(ino rfs.InodeID) bool {
	t := g.tallies[ino]
	return t.cachesMore(attr.CacheNone)
}

// Writers returns the sessions other than id that may know a newer size of a file, and whether the size is still to be
// recovered.
func (g *grants) Writers(id rfs.SessionID, ino rfs.InodeID) (ids []rfs.SessionID, recovering bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.writers(id, ino), g.recovers(ino)
}

func (g *grants) writers(id rfs.SessionID, ino rfs.InodeID) (ids []rfs.SessionID) {
	if !g.othersWrite(id, ino) {
		return nil
	}
	for other, o := range g.opens[ino] {
		if other != id && !o.idle && grant.Size.Conflicts(modeOf(o.writers > 0), grant.Read) {
			ids = append(ids, other)
		}
	}
	return ids
}

// othersWrite reports whether a session other than id uses an inode, and has it open for writing.
func (g *grants) othersWrite(id rfs.SessionID, ino rfs.InodeID) bool {
	n := g.tallies[ino].writers
	if o := g.opens[ino][id]; o != nil && o.counted.writes {
		n--
	}
	return n > 0
}

// mayBeWritten reports whether any session, even an idle one, has a file open for writing, or died while it had.
func (g *grants) mayBeWritten(ino rfs.InodeID) bool {
	for _, o := range g.opens[ino] {
		if o.writers > 0 {
			return true
		}
	}
	return g.recovers(ino)
}

// othersUse reports whether a session other than id has a file open, or had it open for writing when it died.
func (g *grants) othersUse(id rfs.SessionID, ino rfs.InodeID) bool {
	opens := g.opens[ino]
	return len(opens) > 1 || len(opens) == 1 && opens[id] == nil || g.recovers(ino)
}

// Stale reports whether a session other than id may know a newer size of a file, or the size is still to be recovered.
func (g *grants) Stale(id rfs.SessionID, ino rfs.InodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.othersWrite(id, ino) || g.recovers(ino)
}

// noteWriters marks the files in an answer whose size other sessions may know better, and sets Overwritable only where
// it stays true. mu is held.
func (g *grants) noteWriters(rep *metapb.Response, id rfs.SessionID) {
	anyFile := g.cluster.has(placement.Version7)
	note := func(a *metapb.Attr) {
		ino := rfs.InodeID(a.GetInode())
		if g.othersWrite(id, ino) || g.recovers(ino) {
			a.Writers = true
		}
		if a.GetOverwritable() || anyFile && a.GetMode()&attr.TypeMask == attr.TypeFile && !attr.IsSnapshot(ino) {
			dir := g.opens[rfs.InodeID(a.GetParent())][id]
			a.Overwritable = dir != nil && dir.writers > 0 && !g.othersUse(id, ino)
		}
	}
	note(rep.GetAttr())
	for _, e := range rep.GetEntries() {
		note(e.GetAttr())
	}
}

// writtenEnd returns the end offset of all bytes that clients have written to a file and not truncated, or MaxFileSize
// if it is unknown. The stored size normally suffices: a write to a shared file returns only after the service knows
// the size, and session id reports its own size with its request.
func (g *grants) writtenEnd(id rfs.SessionID, n *Inode) int64 {
	if !g.cluster.has(placement.Version2) || g.recovers(n.Inode) {
		return attr.MaxFileSize
	}
	holders := g.tallies[n.Inode].caches[attr.CacheReadWrite]
	if o := g.opens[n.Inode][id]; o != nil && o.cache == attr.CacheReadWrite {
		holders--
	}
	if holders > 0 { // another session still has to answer a recall
		return attr.MaxFileSize
	}
	return max(n.Size, 1) // 0 stands for an end that is not known
}

func (g *grants) openers(ino rfs.InodeID) *metapb.Response {
	g.mu.RLock()
	defer g.mu.RUnlock()
	rep := &metapb.Response{}
	for _, id := range slices.Sorted(maps.Keys(g.opens[ino])) {
		o := g.opens[ino][id]
		if g.sessions.leftovers[id] != nil {
			continue
		}
		rep.Openers = append(rep.Openers, &metapb.Opener{
			Session: uint32(id), Readers: o.readers, Writers: o.writers, Cache: uint32(o.cache), Grant: o.grant,
		})
	}
	return rep
}

// noteLapses records a lapse for each file that an expiring session was writing or locking.
func (g *grants) noteLapses(t *Tx, id rfs.SessionID, l *session) {
	add := func(ino rfs.InodeID, locked bool) {
		x := &lapse{file: ino, session: id, nonce: l.nonce, at: t.now, locked: locked, spared: attr.AllUses}
		if g.othersWrite(id, ino) {
			x.spared &^= attr.UseWrite
		}
		g.lapses.add(x)
	}
	for ino := range l.locks {
		add(ino, true)
	}
	for ino := range l.opens {
		if _, locked := l.locks[ino]; !locked && g.opens[ino][id].writers > 0 {
			add(ino, false)
		}
	}
}
