package state

import (
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// fileLocks owns the locks of files. flock's locks and POSIX locks do not exclude each other.
//
// The locks of one owner on a file form layers. The bottom layer has the confirmed locks. Above it lie the claims, in
// the order in which they were granted. A claim is a lock that the service has granted, without knowing yet whether
// the session has received the answer. When a claim is confirmed, it merges into the bottom layer. When it is
// withdrawn, it is removed, and the layers below it apply again.
//
//	confirmed  [ read      ]        [ write ]
//	claim 1          [ write   ]                 granted at once to a request that would wait:
//	claim 2             [ write ]                confirmed when the answer is acknowledged;
//	                                             granted after a wait: confirmed by Settle
//
// Each layer excludes other owners, so that no withdrawal can cause a conflict.
//
// A session that is the only user of a file may manage the file's locks locally. It is then called their home, and the
// table here is empty. A request of another session about these locks gets Response.Delegated as its answer. The
// leader then recalls the locks, and tries again.
type fileLocks struct {
	*store
	cluster  *cluster
	sessions *sessions
	lapses   *lapses
	grants   *grants

	tables map[rfs.InodeID]*lockTable
	waits  map[RequestID]rfs.InodeID // the file of each waiting request or claim
}

func (fl *fileLocks) load(r reader) error {
	fl.tables, fl.waits = map[rfs.InodeID]*lockTable{}, map[RequestID]rfs.InodeID{}
	return r.loadAll(loader{kLocks, fl.loadLocks})
}

func (fl *fileLocks) loadLocks(k, v []byte) error {
	ino := inoAt(k)
	lt, err := decodeLocks(v)
	if err != nil {
		return err
	}
	fl.tables[ino] = lt
	for _, id := range lt.sessions() {
		if l := fl.sessions.orLeftover(id); l != nil {
			l.addLocked(ino)
		}
	}
	for _, w := range lt.waits {
		fl.waits[w.key] = ino
	}
	return nil
}

func (fl *fileLocks) table(ino rfs.InodeID) *lockTable {
	if fl.tables[ino] == nil {
		fl.tables[ino] = &lockTable{}
	}
	return fl.tables[ino]
}

// lock grants, refuses or queues a lock.
func (fl *fileLocks) lock(t *Tx, k RequestID, id rfs.SessionID, op *metapb.Lock) *metapb.Response {
	ino := rfs.InodeID(op.GetInode())
	l, ok := locks.FromPB(id, op.GetSpec())
	if !ok || id == 0 {
		return metapb.Refused(wire.StatusInvalid)
	}
	if t.readNode(ino) == nil {
		return metapb.Refused(wire.StatusStale)
	}
	fl.unlockLeftovers(t, ino)
	lt := fl.table(ino)
	if lt.home == id {
		return metapb.Refuse(wire.StatusInvalid, "session %d answers for the locks of %v itself", id, ino)
	}
	if op.GetHome() && fl.cluster.has(placement.Version2) && fl.alone(ino, id, lt) {
		return &metapb.Response{Home: fl.sendHome(t, id, ino, lt)}
	}
	rep := &metapb.Response{}
	switch {
	case l.Type == attr.Unlock:
		lt.put(l, nil)
	case op.GetPredecessor() != 0:
		rep = fl.inherit(lt, l, rfs.SessionID(op.GetPredecessor()))
	case l.Flock && slices.ContainsFunc(lt.held, func(h locks.Lock) bool { return h.Same(&l) && h.Type == l.Type }):
	default:
		if l.Flock { // a change of type releases the old lock first, as on Linux
			lt.put(locks.Lock{Span: l.Span, Who: l.Who, Flock: true, Type: attr.Unlock}, nil)
		}
		rep = fl.request(t, lt, &wait{key: k, want: l}, ino, op.GetWait())
	}
	fl.note(t, id, ino, lt)
	fl.put(t, ino, lt)
	return rep
}

// alone reports whether no other session uses the file, or its locks.
func (fl *fileLocks) alone(ino rfs.InodeID, id rfs.SessionID, lt *lockTable) bool {
	for other, o := range fl.grants.opens[ino] {
		if other != id && !o.idle {
			return false
		}
	}
	return !slices.ContainsFunc(lt.held, func(l locks.Lock) bool { return l.Who.Session != id }) &&
		!slices.ContainsFunc(lt.waits, func(w *wait) bool { return w.want.Who.Session != id || !w.granted })
}

// sendHome lets a session manage the locks of a file locally, and returns those that it holds. Its claims count as
// confirmed, since it has no other request under way.
func (fl *fileLocks) sendHome(t *Tx, id rfs.SessionID, ino rfs.InodeID, lt *lockTable) *metapb.HeldLocks {
	for len(lt.waits) > 0 {
		w := lt.waits[0]
		lt.end(w, true)
		fl.dropWait(t, w.key)
	}
	rep := &metapb.HeldLocks{}
	for i := range lt.held {
		rep.Held = append(rep.Held, attr.LockToPB(lt.held[i].Spec()))
	}
	*lt = lockTable{home: id, since: t.index}
	fl.note(t, id, ino, lt)
	fl.put(t, ino, lt)
	return rep
}

// fromHome takes a file's locks back from the session that managed them locally.
func (fl *fileLocks) fromHome(t *Tx, id rfs.SessionID, ino rfs.InodeID, op *metapb.HeldLocks) {
	lt := fl.tables[ino]
	if lt == nil || lt.home != id || id == 0 {
		return
	}
	lt.home, lt.since = 0, 0
	for _, p := range op.GetHeld() {
		if l, ok := locks.FromPB(id, p); ok {
			lt.held = locks.Set(lt.held, l)
		}
	}
	fl.note(t, id, ino, lt)
	fl.put(t, ino, lt)
	t.effects.Opens = append(t.effects.Opens, ino)
}

// lockHome returns the session other than id that manages a file's locks locally and must return them before a use,
// or 0. since is the Raft index of that grant.
func (fl *fileLocks) lockHome(id rfs.SessionID, ino rfs.InodeID, use grant.Mode) (home rfs.SessionID, since uint64) {
	if lt := fl.tables[ino]; lt != nil && lt.home != id && fl.sessions.live[lt.home] != nil && grant.Locks.Conflicts(grant.Write, use) {
		return lt.home, lt.since
	}
	return 0, 0
}

// request grants w, or queues it if it may wait.
func (fl *fileLocks) request(t *Tx, lt *lockTable, w *wait, ino rfs.InodeID, mayWait bool) *metapb.Response {
	rep := &metapb.Response{}
	switch {
	case !lt.blocked(&w.want) && (!mayWait || lt.downgrades(&w.want, fl.cluster.has(placement.Version3))):
		lt.put(w.want, nil)
		return rep
	case !lt.blocked(&w.want):
		w.granted, w.atOnce, w.spans = true, true, []locks.Span{w.want.Span}
	case !mayWait:
		return metapb.Refused(wire.StatusWouldBlock)
	case !w.want.Flock && fl.deadlock(lt, &w.want):
		return metapb.Refused(wire.StatusDeadlock)
	default:
		rep.Waiting = true
	}
	lt.waits = append(lt.waits, w)
	fl.waits[w.key] = ino
	return rep
}

// deadlock reports whether the owner of want would wait for itself.
func (fl *fileLocks) deadlock(lt *lockTable, want *locks.Lock) bool {
	of := map[locks.Owner][]locks.Wait{}
	for k, ino := range fl.waits {
		table := fl.of(ino)
		for _, w := range table.waits {
			if w.key == k && !w.granted && !w.want.Flock {
				of[w.want.Who] = append(of[w.want.Who], locks.Wait{Want: &w.want, At: table.blockers})
			}
		}
	}
	return locks.Circle(locks.Wait{Want: want, At: lt.blockers}, of)
}

// confirmClaim confirms a claim that was granted at once by a command, when the session has acknowledged the answer.
func (fl *fileLocks) confirmClaim(t *Tx, k RequestID) {
	if ino, ok := fl.waits[k]; ok && fl.tables[ino].find(k).atOnce {
		fl.endWait(t, ino, k, true)
	}
}

func (fl *fileLocks) endWait(t *Tx, ino rfs.InodeID, k RequestID, confirmed bool) {
	fl.unlockLeftovers(t, ino)
	if _, ok := fl.waits[k]; !ok {
		return // the request belonged to a leftover, and was just dropped
	}
	lt := fl.tables[ino]
	w := lt.find(k)
	lt.end(w, confirmed)
	fl.dropWait(t, k)
	fl.note(t, w.want.Who.Session, ino, lt)
	fl.put(t, ino, lt)
}

// dropWait forgets a request that has left its table, and wakes its asker.
func (fl *fileLocks) dropWait(t *Tx, k RequestID) {
	delete(fl.waits, k)
	t.effects.Waits = append(t.effects.Waits, k)
}

// unlockSessions drops a file's locks and waits for all sessions for which pick returns true.
func (fl *fileLocks) unlockSessions(t *Tx, ino rfs.InodeID, pick func(rfs.SessionID) bool) {
	lt := fl.tables[ino]
	if lt == nil {
		return
	}
	n, ids := len(lt.held)+len(lt.waits), lt.sessions()
	if gone := lt.home != 0 && pick(lt.home); gone {
		lt.home, lt.since, n = 0, 0, n+1
		t.effects.Opens = append(t.effects.Opens, ino)
	}
	lt.held = slices.DeleteFunc(lt.held, func(l locks.Lock) bool { return pick(l.Who.Session) })
	lt.waits = slices.DeleteFunc(lt.waits, func(w *wait) bool {
		if !pick(w.want.Who.Session) {
			return false
		}
		fl.dropWait(t, w.key)
		return true
	})
	if len(lt.held)+len(lt.waits) == n {
		return
	}
	for _, id := range ids {
		if pick(id) {
			fl.note(t, id, ino, lt)
		}
	}
	fl.put(t, ino, lt)
}

// drop drops the locks of a file that is gone.
func (fl *fileLocks) drop(t *Tx, ino rfs.InodeID) {
	lt := fl.tables[ino]
	if lt == nil {
		return
	}
	for _, w := range lt.waits {
		fl.dropWait(t, w.key)
	}
	ids := lt.sessions()
	*lt = lockTable{}
	for _, id := range ids {
		fl.note(t, id, ino, lt)
	}
	delete(fl.tables, ino)
	t.del(keyOf(t.half, kLocks).ino(ino))
}

// note updates the session's set of locked files, according to whether the session appears in the file's table.
func (fl *fileLocks) note(t *Tx, id rfs.SessionID, ino rfs.InodeID, lt *lockTable) {
	l := fl.sessions.orLeftover(id)
	if l == nil {
		return
	}
	if lt.home == id || slices.ContainsFunc(lt.held, func(l locks.Lock) bool { return l.Who.Session == id }) ||
		slices.ContainsFunc(lt.waits, func(w *wait) bool { return w.want.Who.Session == id }) {
		l.addLocked(ino)
		return
	}
	if delete(l.locks, ino); len(l.locks) == 0 {
		l.locks = nil
	}
	fl.sessions.dropLeftover(t, id, l)
}

// onlyWaiting returns for each session the number of files on which it waits for a lock, and holds none.
func (fl *fileLocks) onlyWaiting() map[rfs.SessionID]int {
	files, seen := map[rfs.SessionID]int{}, map[rfs.InodeID]bool{}
	for _, ino := range fl.waits {
		if seen[ino] {
			continue
		}
		seen[ino] = true
		lt, done := fl.tables[ino], map[rfs.SessionID]bool{}
		for l := range lt.granted {
			done[l.Who.Session] = true
		}
		for _, w := range lt.waits {
			if id := w.want.Who.Session; !done[id] {
				done[id] = true
				files[id]++
			}
		}
	}
	return files
}

func (l *session) addLocked(ino rfs.InodeID) {
	if l.locks == nil {
		l.locks = map[rfs.InodeID]struct{}{}
	}
	l.locks[ino] = struct{}{}
}

// put grants the requests that a change has made possible, and stores the table.
func (fl *fileLocks) put(t *Tx, ino rfs.InodeID, lt *lockTable) {
	t.effects.Waits = append(t.effects.Waits, lt.grant()...)
	fl.lapses.noteLocks(ino, lt)
	if lt.empty() {
		fl.drop(t, ino)
		return
	}
	t.set(keyOf(t.half, kLocks).ino(ino), lt.encode())
}

func (fl *fileLocks) testLock(id rfs.SessionID, op *metapb.TestLock) *metapb.Response {
	l, ok := locks.FromPB(id, op.GetSpec())
	if !ok {
		return metapb.Refused(wire.StatusInvalid)
	}
	fl.mu.RLock()
	defer fl.mu.RUnlock()
	if home, _ := fl.lockHome(id, rfs.InodeID(op.GetInode()), grant.Read); home != 0 {
		return &metapb.Response{Delegated: op.GetInode()}
	}
	rep := &metapb.Response{}
	if lt := fl.of(rfs.InodeID(op.GetInode())); lt != nil && l.Type != attr.Unlock {
		lt.blockers(&l, func(b *locks.Lock) bool {
			rep.Lock = attr.LockToPB(b.Spec())
			return false
		})
	}
	return rep
}

// LockStatus returns how a wait for a lock ended, or nil while it goes on.
func (fl *fileLocks) LockStatus(k RequestID, id rfs.SessionID) *metapb.Response {
	fl.mu.RLock()
	defer fl.mu.RUnlock()
	ino, ok := fl.waits[k]
	switch {
	case fl.sessions.live[id] == nil:
		return sessionLost(id)
	case !ok:
		return metapb.Refused(wire.StatusStale) // the file is gone
	case fl.of(ino).find(k).granted:
		return &metapb.Response{}
	}
	return nil
}
