package state

import (
	"maps"
	"slices"

	"rfs"
	"rfs/placement"
)

// This file releases the files that ended sessions had open or locked.
//
// One command ends a session, however many files it has, and from then on the session can do nothing. That command
// also releases a few files. A session with more becomes a leftover. The leader releases its files in steps, by Close
// commands without a session, so that no command takes long.
//
//	EndSession -> leftover -> Close, Close, ... -> gone
//
// Meanwhile a leftover is never treated as a live client. Its locks block nothing: queries omit them, and the next
// lock command on the file drops them. Its open files still count as open. Another open of such a file waits for the
// release, as it would for a recall, and then for the recovery of the file's size.

// ReleaseStep is how many open and locked files one command releases, which takes a few milliseconds.
const ReleaseStep = 128

// releaseOrLeave releases all opens and locks of a session if their number is within the budget. Otherwise it makes
// the session a leftover. It returns the remaining budget.
func (ns *names) releaseOrLeave(t *Tx, id rfs.SessionID, l *session, budget int) int {
	if n := len(l.opens) + len(l.locks); !ns.cluster.has(placement.Version2) {
		budget = 0 // version 1 has no leftovers
	} else if budget -= n; budget < 0 {
		ns.fileLocks.keepGrants(t, l)
		ns.sessions.leave(t, id, l)
		return budget + n
	}
	for _, ino := range slices.Sorted(maps.Keys(l.opens)) {
		ns.closeEnded(t, id, l, ino)
	}
	for _, ino := range slices.Sorted(maps.Keys(l.locks)) {
		ns.fileLocks.unlockSessions(t, ino, func(other rfs.SessionID) bool { return other == id })
	}
	return budget
}

// keepGrants is called before a session becomes a leftover. It drops the locks of earlier leftovers on each file that
// has waiting requests and that this session has locked or is waiting to lock. Waiters have already been told of the
// resulting grants, so no other request may overtake them.
func (fl *fileLocks) keepGrants(t *Tx, ends *session) {
	if len(fl.sessions.leftovers) == 0 {
		return
	}
	for _, ino := range slices.Sorted(maps.Values(fl.waits)) {
		if _, ok := ends.locks[ino]; ok {
			fl.unlockLeftovers(t, ino)
		}
	}
}

// closeEnded closes a file of a session that ends or has ended. If the session died, it may have written beyond the
// size that it committed; the cleaner recovers the size.
func (ns *names) closeEnded(t *Tx, id rfs.SessionID, l *session, ino rfs.InodeID) {
	o := ns.grants.opens[ino][id]
	if n := t.readNode(ino); o.writers > 0 && !o.idle && n != nil && n.IsRegular() && ns.cluster.has(placement.Version2) {
		if ns.cluster.has(placement.Version7) {
			t.noteContent(n)
		}
		if l.died {
			ns.unsynced.noteDeadWriter(t, n)
		}
		// The bytes may have changed. Clients that cache them detect this by Attr.Change or Attr.Content.
		t.putNode(n)
	}
	stays := len(ns.grants.opens[ino]) > 1 && ns.cluster.has(placement.Version9) // also without a name
	if n := t.readNode(ino); l.died && o.writers > 0 && !o.idle && n != nil && (n.Nlink+n.ext.ghosts > 0 || stays) && n.IsRegular() {
		ns.grants.addRecover(t, n)
	}
	if o.writers > 0 || o.heir {
		o.heir = false
		t.markWritten(ino, true)
		if _, later := ns.grants.recover[ino]; !later { // else the file counts as closed when its size is known
			ns.noteDeadClose(t, ino)
		}
	}
	o.readers, o.writers = 0, 0
	ns.closed(t, id, ino, o)
}

// releaseFile releases a file that leftovers have open or locked. It closes the opens of at most budget sessions, and
// returns the remaining budget.
func (ns *names) releaseFile(t *Tx, ino rfs.InodeID, budget int) int {
	if len(ns.sessions.leftovers) == 0 {
		return budget
	}
	for _, id := range slices.Sorted(maps.Keys(ns.grants.opens[ino])) {
		if l := ns.sessions.leftovers[id]; l != nil && budget > 0 {
			ns.closeEnded(t, id, l, ino)
			budget--
		}
	}
	ns.fileLocks.unlockLeftovers(t, ino)
	return budget
}

// unlockLeftovers drops the locks that leftovers have on a file.
func (fl *fileLocks) unlockLeftovers(t *Tx, ino rfs.InodeID) {
	if len(fl.sessions.leftovers) > 0 {
		fl.unlockSessions(t, ino, func(id rfs.SessionID) bool { return fl.sessions.leftovers[id] != nil })
	}
}

// of returns a file's lock table as it will be once the leftovers' locks are dropped, or nil. The caller must not
// change it.
func (fl *fileLocks) of(ino rfs.InodeID) *lockTable {
	lt := fl.tables[ino]
	left := func(id rfs.SessionID) bool { return fl.sessions.leftovers[id] != nil }
	if lt == nil || len(fl.sessions.leftovers) == 0 || !slices.ContainsFunc(lt.sessions(), left) {
		return lt
	}
	rest := &lockTable{}
	for _, l := range lt.held {
		if !left(l.Who.Session) {
			rest.held = append(rest.held, l)
		}
	}
	for _, w := range lt.waits {
		if !left(w.want.Who.Session) {
			rest.waits = append(rest.waits, new(*w))
		}
	}
	rest.grant()
	return rest
}
