package state

import (
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Locks of files. flock's locks and POSIX locks do not exclude each other.
//
// The locks of one owner on a file are in layers. The bottom layer has the confirmed locks. Above it lie the claims, in
// the order in which they were granted: locks of which the service does not know yet whether their session has heard of
// them. A claim that is confirmed is merged into the bottom layer. A claim that is withdrawn is taken off, and the
// layers below it, which are of other requests, count again.
//
//	confirmed  [ read      ]        [ write ]
//	claim 1          [ write   ]                 granted at once to a request that would wait:
//	claim 2             [ write ]                confirmed when the answer is acknowledged;
//	                                             granted after a wait: confirmed by Settle
//
// Each layer excludes other owners, so that no withdrawal can cause a conflict.
//
// A session that alone uses a file may answer for its locks itself, as for the names of a delegated directory: the locks are
// at home with it, and the table here is empty. A command or a query of another session about these locks is not
// carried out: its answer is Response.Delegated. The leader then recalls the locks, and tries again.

// RequestID is the nonce and the sequence number of a command.
type RequestID struct{ Nonce, Seq uint64 }

// wait is a request for a lock. It waits or, once it is granted, is a claim.
type wait struct {
	key     RequestID
	want    locks.Lock
	granted bool
	atOnce  bool         // granted by its command, whose answer is not acknowledged yet
	spans   []locks.Span // of a claim: the parts that later requests of the owner have not replaced
}

// lockTable has the locks of one file.
type lockTable struct {
	held  []locks.Lock // confirmed: sorted; those of one owner neither overlap nor touch
	waits []*wait
	home  rfs.SessionID // answers for the locks itself; 0: none does, else there are no held and no waits
	since uint64        // Raft index from which on it does
}

func (lt *lockTable) empty() bool { return len(lt.held)+len(lt.waits) == 0 && lt.home == 0 }

// blockers calls f with each lock that keeps l from being granted, until f returns false.
func (lt *lockTable) blockers(l *locks.Lock, f func(*locks.Lock) bool) {
	for i := range lt.held {
		if lt.held[i].Excludes(l) && !f(&lt.held[i]) {
			return
		}
	}
	for _, w := range lt.waits {
		if !w.granted {
			continue
		}
		for _, s := range w.spans {
			c := w.want
			if c.Span = s; c.Excludes(l) && !f(&c) {
				return
			}
		}
	}
}

func (lt *lockTable) blocked(l *locks.Lock) bool {
	found := false
	lt.blockers(l, func(*locks.Lock) bool { found = true; return false })
	return found
}

// put sets the confirmed lock of l's span for its owner (none, if l unlocks). It takes the span out of the owner's
// claims that lie below l: all of them or, if l is a claim that is confirmed, those before it.
func (lt *lockTable) put(l locks.Lock, of *wait) {
	for _, w := range lt.waits {
		if w == of {
			break
		}
		if w.granted && w.want.Same(&l) {
			var left []locks.Span
			for _, s := range w.spans {
				left = append(left, s.Minus(l.Span)...)
			}
			w.spans = left
		}
	}
	lt.held = locks.Set(lt.held, l)
}

// end ends a wait or a claim. A claim is confirmed or withdrawn.
func (lt *lockTable) end(w *wait, confirmed bool) {
	if w.granted && confirmed {
		for _, s := range w.spans {
			l := w.want
			l.Span = s
			lt.put(l, w)
		}
	}
	lt.waits = slices.DeleteFunc(lt.waits, func(x *wait) bool { return x == w })
}

// downgrades reports whether l turns a write lock of its owner into a read lock. Such a lock is confirmed at once,
// because others may wait for it. With claims, a write lock that is not confirmed yet counts, too.
func (lt *lockTable) downgrades(l *locks.Lock, claims bool) bool {
	replaces := func(h locks.Lock) bool { return h.Same(l) && h.Type == attr.WriteLock && h.Overlaps(l.Span) }
	return l.Type == attr.ReadLock && (slices.ContainsFunc(lt.held, replaces) ||
		claims && slices.ContainsFunc(lt.waits, func(w *wait) bool { return w.granted && replaces(w.want) }))
}

// grant grants the waiting requests that nothing blocks, first come first served, and returns them.
func (lt *lockTable) grant() (granted []RequestID) {
	for _, w := range lt.waits {
		if !w.granted && !lt.blocked(&w.want) {
			w.granted, w.spans = true, []locks.Span{w.want.Span}
			granted = append(granted, w.key)
		}
	}
	return granted
}

func (s *Machine) table(ino rfs.InodeID) *lockTable {
	if s.locks[ino] == nil {
		s.locks[ino] = &lockTable{}
	}
	return s.locks[ino]
}

// lock grants, refuses or queues a lock.
func (s *Machine) lock(t *Tx, k RequestID, id rfs.SessionID, op *metapb.Lock) *metapb.Response {
	ino := rfs.InodeID(op.GetInode())
	l, ok := locks.FromPB(id, op.GetSpec())
	if !ok || id == 0 {
		return metapb.Refused(wire.StatusInvalid)
	}
	if t.readNode(ino) == nil {
		return metapb.Refused(wire.StatusStale)
	}
	s.unlockLeftovers(t, ino)
	lt := s.table(ino)
	if lt.home == id {
		return metapb.Refuse(wire.StatusInvalid, "session %d answers for the locks of %v itself", id, ino)
	}
	if op.GetHome() && s.cmap.Has(placement.Version2) && s.alone(ino, id, lt) {
		return &metapb.Response{Home: s.sendHome(t, id, ino, lt)}
	}
	rep := &metapb.Response{}
	switch {
	case l.Type == attr.Unlock:
		lt.put(l, nil)
	case l.Flock && slices.ContainsFunc(lt.held, func(h locks.Lock) bool { return h.Same(&l) && h.Type == l.Type }):
	default:
		if l.Flock { // a change of type releases the old lock first, as on Linux
			lt.put(locks.Lock{Span: l.Span, Who: l.Who, Flock: true, Type: attr.Unlock}, nil)
		}
		rep = s.request(t, lt, &wait{key: k, want: l}, ino, op.GetWait())
	}
	s.indexLocks(t, id, ino, lt)
	s.storeLocks(t, ino, lt)
	return rep
}

// alone reports whether no other session uses the file, or its locks.
func (s *Machine) alone(ino rfs.InodeID, id rfs.SessionID, lt *lockTable) bool {
	for other, o := range s.opens[ino] {
		if other != id && !o.idle {
			return false
		}
	}
	return !slices.ContainsFunc(lt.held, func(l locks.Lock) bool { return l.Who.Session != id }) &&
		!slices.ContainsFunc(lt.waits, func(w *wait) bool { return w.want.Who.Session != id || !w.granted })
}

// sendHome has a session answer for the locks of a file, and returns those that it holds. The session has no request
// under way, and so has heard of all claims.
func (s *Machine) sendHome(t *Tx, id rfs.SessionID, ino rfs.InodeID, lt *lockTable) *metapb.HeldLocks {
	for len(lt.waits) > 0 {
		w := lt.waits[0]
		lt.end(w, true)
		delete(s.waits, w.key)
		t.effects.Waits = append(t.effects.Waits, w.key)
	}
	rep := &metapb.HeldLocks{}
	for i := range lt.held {
		rep.Held = append(rep.Held, attr.LockToPB(lt.held[i].Spec()))
	}
	*lt = lockTable{home: id, since: t.index}
	s.indexLocks(t, id, ino, lt)
	s.storeLocks(t, ino, lt)
	return rep
}

// fromHome takes over the locks of a file from the session that answered for them.
func (s *Machine) fromHome(t *Tx, id rfs.SessionID, ino rfs.InodeID, op *metapb.HeldLocks) {
	lt := s.locks[ino]
	if lt == nil || lt.home != id || id == 0 {
		return
	}
	lt.home, lt.since = 0, 0
	for _, p := range op.GetHeld() {
		if l, ok := locks.FromPB(id, p); ok {
			lt.held = locks.Set(lt.held, l)
		}
	}
	s.indexLocks(t, id, ino, lt)
	s.storeLocks(t, ino, lt)
	t.effects.Opens = append(t.effects.Opens, ino)
}

// lockHome returns the session other than id that answers for the locks of a file, and since when; 0: there is none.
func (s *Machine) lockHome(id rfs.SessionID, ino rfs.InodeID) (home rfs.SessionID, since uint64) {
	if lt := s.locks[ino]; lt != nil && lt.home != id && s.sessions[lt.home] != nil {
		return lt.home, lt.since
	}
	return 0, 0
}

// request grants w, or queues it if it may wait.
func (s *Machine) request(t *Tx, lt *lockTable, w *wait, ino rfs.InodeID, mayWait bool) *metapb.Response {
	rep := &metapb.Response{}
	switch {
	case !lt.blocked(&w.want) && (!mayWait || lt.downgrades(&w.want, s.cmap.Has(placement.Version3))):
		lt.put(w.want, nil)
		return rep
	case !lt.blocked(&w.want):
		w.granted, w.atOnce, w.spans = true, true, []locks.Span{w.want.Span}
	case !mayWait:
		return metapb.Refused(wire.StatusWouldBlock)
	case !w.want.Flock && s.deadlock(lt, &w.want):
		return metapb.Refused(wire.StatusDeadlock)
	default:
		rep.Waiting = true
	}
	lt.waits = append(lt.waits, w)
	s.waits[w.key] = ino
	return rep
}

// deadlock reports whether the owner of want would wait for itself.
func (s *Machine) deadlock(lt *lockTable, want *locks.Lock) bool {
	of := map[locks.Owner][]locks.Wait{}
	for k, ino := range s.waits {
		table := s.locksOf(ino)
		for _, w := range table.waits {
			if w.key == k && !w.granted && !w.want.Flock {
				of[w.want.Who] = append(of[w.want.Who], locks.Wait{Want: &w.want, At: table.blockers})
			}
		}
	}
	return locks.Circle(locks.Wait{Want: want, At: lt.blockers}, of)
}

// endRequest carries out the command Settle, which confirms or withdraws a request. A request that is withdrawn before
// it has arrived gets its answer in advance, and so does nothing when it arrives.
func (s *Machine) endRequest(t *Tx, k RequestID, id rfs.SessionID, op *metapb.Settle) *metapb.Response {
	if ino, ok := s.waits[k]; ok {
		s.endWait(t, ino, k, !op.GetCancel())
		return &metapb.Response{}
	}
	a := s.askers[k.Nonce]
	if !op.GetCancel() || a == nil || k.Seq < a.low {
		return &metapb.Response{}
	}
	rep := new(metapb.Response)
	if b := a.results[k.Seq]; b != nil {
		t.fail(proto.Unmarshal(b, rep))
	}
	if rep.GetOpen() != nil && op.GetOpen() != 0 {
		s.close(t, id, &metapb.Close{Files: []*metapb.CloseOne{{Inode: rep.GetAttr().GetInode(), Mode: op.GetOpen() | uint32(attr.Unwritten)}}})
	}
	b := []byte{0x08, byte(wire.StatusCancelled)} // a Response with just the status
	a.results[k.Seq] = b
	t.set(keyOf(t.half, kResult).u64(k.Nonce).u64(k.Seq), b)
	return &metapb.Response{}
}

// confirmClaim confirms a claim that was granted at once by a command, when the session has acknowledged the answer.
func (s *Machine) confirmClaim(t *Tx, k RequestID) {
	ino, ok := s.waits[k]
	if !ok {
		return
	}
	if w := s.locks[ino].find(k); w.atOnce {
		s.endWait(t, ino, k, true)
	}
}

func (lt *lockTable) find(k RequestID) *wait {
	return lt.waits[slices.IndexFunc(lt.waits, func(w *wait) bool { return w.key == k })]
}

func (s *Machine) endWait(t *Tx, ino rfs.InodeID, k RequestID, confirmed bool) {
	s.unlockLeftovers(t, ino)
	if _, ok := s.waits[k]; !ok {
		return // it was a leftover's
	}
	lt := s.locks[ino]
	w := lt.find(k)
	lt.end(w, confirmed)
	delete(s.waits, k)
	t.effects.Waits = append(t.effects.Waits, k)
	s.indexLocks(t, w.want.Who.Session, ino, lt)
	s.storeLocks(t, ino, lt)
}

// unlockSession drops all locks and waits of a session on a file.
func (s *Machine) unlockSession(t *Tx, id rfs.SessionID, ino rfs.InodeID) {
	s.unlockSessions(t, ino, func(other rfs.SessionID) bool { return other == id })
}

// unlockSessions drops all locks and waits on a file of the sessions that pick chooses.
func (s *Machine) unlockSessions(t *Tx, ino rfs.InodeID, pick func(rfs.SessionID) bool) {
	lt := s.locks[ino]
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
		delete(s.waits, w.key)
		t.effects.Waits = append(t.effects.Waits, w.key)
		return true
	})
	if len(lt.held)+len(lt.waits) == n {
		return
	}
	for _, id := range ids {
		if pick(id) {
			s.indexLocks(t, id, ino, lt)
		}
	}
	s.storeLocks(t, ino, lt)
}

// dropLocks drops the locks of a file that is gone.
func (s *Machine) dropLocks(t *Tx, ino rfs.InodeID) {
	lt := s.locks[ino]
	if lt == nil {
		return
	}
	for _, w := range lt.waits {
		delete(s.waits, w.key)
		t.effects.Waits = append(t.effects.Waits, w.key)
	}
	ids := lt.sessions()
	*lt = lockTable{}
	for _, id := range ids {
		s.indexLocks(t, id, ino, lt)
	}
	delete(s.locks, ino)
	t.del(keyOf(t.half, kLocks).ino(ino))
}

// sessions returns the sessions that have locks in the table or wait for one.
func (lt *lockTable) sessions() (ids []rfs.SessionID) {
	for i := range lt.held {
		ids = append(ids, lt.held[i].Who.Session)
	}
	for _, w := range lt.waits {
		ids = append(ids, w.want.Who.Session)
	}
	if lt.home != 0 {
		ids = append(ids, lt.home)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// indexLocks notes whether a session is in the table of a file.
func (s *Machine) indexLocks(t *Tx, id rfs.SessionID, ino rfs.InodeID, lt *lockTable) {
	l := s.sessionOf(id)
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
	s.dropLeftover(t, id, l)
}

func (l *session) addLocked(ino rfs.InodeID) {
	if l.locks == nil {
		l.locks = map[rfs.InodeID]struct{}{}
	}
	l.locks[ino] = struct{}{}
}

// storeLocks grants the requests that a change has made possible, and stores the table.
func (s *Machine) storeLocks(t *Tx, ino rfs.InodeID, lt *lockTable) {
	t.effects.Waits = append(t.effects.Waits, lt.grant()...)
	s.noteLocks(ino, lt)
	if lt.empty() {
		s.dropLocks(t, ino)
		return
	}
	t.set(keyOf(t.half, kLocks).ino(ino), lt.encode())
}

const waitMinSize = 16 + 1 + locks.Size + 4

func (lt *lockTable) encode() []byte {
	e := codec.NewEncoder(9 + len(lt.held)*locks.Size + len(lt.waits)*(waitMinSize+16))
	e.U32(uint32(len(lt.held)))
	e.U32(uint32(len(lt.waits)))
	for i := range lt.held {
		lt.held[i].Append(&e)
	}
	for _, w := range lt.waits {
		e.U64(w.key.Nonce)
		e.U64(w.key.Seq)
		e.U8(codec.Bit(w.granted) | codec.Bit(w.atOnce)<<1)
		w.want.Append(&e)
		e.U32(uint32(len(w.spans)))
		for _, s := range w.spans {
			e.U64(s.Start)
			e.U64(s.End)
		}
	}
	if lt.home != 0 {
		e.U32(uint32(lt.home))
		e.U64(lt.since)
	}
	return e
}

func decodeLocks(b []byte) (*lockTable, error) {
	d := codec.NewDecoder(b)
	lt := &lockTable{}
	held, waits := int(d.U32()), int(d.U32())
	for i := 0; i < held && d.OK(); i++ {
		var l locks.Lock
		l.Decode(d)
		lt.held = append(lt.held, l)
	}
	for i := 0; i < waits && d.OK(); i++ {
		w := &wait{key: RequestID{d.U64(), d.U64()}}
		f := d.U8()
		w.granted, w.atOnce = f&1 != 0, f&2 != 0
		w.want.Decode(d)
		spans := int(d.U32())
		for j := 0; j < spans && d.OK(); j++ {
			w.spans = append(w.spans, locks.Span{Start: d.U64(), End: d.U64()})
		}
		lt.waits = append(lt.waits, w)
	}
	if d.More() {
		lt.home, lt.since = rfs.SessionID(d.U32()), d.U64()
		d.Check(lt.home != 0)
	}
	return lt, d.End("locks")
}

func (s *Machine) loadLocks(k, v []byte) error {
	ino := rfs.InodeID(binary.BigEndian.Uint64(k))
	lt, err := decodeLocks(v)
	if err != nil {
		return err
	}
	s.locks[ino] = lt
	for _, id := range lt.sessions() {
		if l := s.sessionOf(id); l != nil {
			l.addLocked(ino)
		}
	}
	for _, w := range lt.waits {
		s.waits[w.key] = ino
	}
	return nil
}
