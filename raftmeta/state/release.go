package state

import (
	"encoding/binary"
	"maps"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
)

// The release of what ended sessions had open and locked.
//
// A session ends with one command, however much it has: from then on it can do nothing. That command also releases a few
// files. A session with more becomes a leftover. The leader releases its files in steps, so that no command takes long: it
// closes them with commands that are of no session.
//
//	EndSession -> leftover -> Close, Close, ... -> gone
//
// Meanwhile nobody takes a leftover for a client that lives. Its locks block nothing: queries leave them out, and the
// next command on the locks of the file drops them. Its open files count as open. An open of such a file waits for the
// release, as for any cache that is to be lowered, and then for the file's size.

// ReleaseStep is how many openings and locked files a command releases. They take some milliseconds.
const ReleaseStep = 128

// sessionOf returns a session, or the leftover of one.
func (s *Machine) sessionOf(id rfs.SessionID) *session {
	if l := s.sessions[id]; l != nil {
		return l
	}
	return s.leftovers[id]
}

// releaseOrLeave releases all that a session has if there is room for it, and else makes it a leftover. It returns the
// room that remains.
func (s *Machine) releaseOrLeave(t *Tx, id rfs.SessionID, l *session, room int) int {
	if n := len(l.opens) + len(l.locks); !s.cmap.Has(placement.Version2) {
		room = 0 // sessions end whole
	} else if room -= n; room < 0 {
		l = &session{died: l.died, opens: l.opens, locks: l.locks}
		s.keepGrants(t, l)
		s.leftovers[id] = l
		t.set(keyOf(t.half, kLeft).u32(uint32(id)), l.encodeLeftover())
		t.effects.Queued = true
		return room + n
	}
	for _, ino := range slices.Sorted(maps.Keys(l.opens)) {
		s.closeEnded(t, id, l, ino)
	}
	for _, ino := range slices.Sorted(maps.Keys(l.locks)) {
		s.unlockSession(t, id, ino)
	}
	return room
}

// keepGrants drops the locks of earlier leftovers where a session waits for locks or holds some that ends now. Requests that became possible
// by the end of the earlier ones are granted already: another request must not go before them.
func (s *Machine) keepGrants(t *Tx, ends *session) {
	if len(s.leftovers) == 0 {
		return
	}
	for _, ino := range slices.Sorted(maps.Values(s.waits)) {
		if _, ok := ends.locks[ino]; ok {
			s.unlockLeftovers(t, ino)
		}
	}
}

// closeEnded closes a file of a session that ends or has ended. If the session died, it may have written beyond the size
// that it committed; the cleaner recovers the size.
func (s *Machine) closeEnded(t *Tx, id rfs.SessionID, l *session, ino rfs.InodeID) {
	o := s.opens[ino][id]
	if n := t.readNode(ino); o.writers > 0 && !o.idle && n != nil && n.IsRegular() && s.cmap.Has(placement.Version2) {
		t.putNode(n) // its bytes may have changed, and clients that have some of them go by Attr.Change
	}
	if n := t.readNode(ino); l.died && o.writers > 0 && !o.idle && n != nil && n.Nlink > 0 && n.IsRegular() {
		s.addRecover(t, n)
	}
	if o.writers > 0 {
		t.markWritten(ino, true)
	}
	o.readers, o.writers = 0, 0
	s.closed(t, id, ino, o)
}

// releaseFile releases a file that leftovers have open or locked. It closes as many openings as there is room for, and
// returns the room that remains.
func (s *Machine) releaseFile(t *Tx, ino rfs.InodeID, room int) int {
	if len(s.leftovers) == 0 {
		return room
	}
	for _, id := range slices.Sorted(maps.Keys(s.opens[ino])) {
		if l := s.leftovers[id]; l != nil && room > 0 {
			s.closeEnded(t, id, l, ino)
			room--
		}
	}
	s.unlockLeftovers(t, ino)
	return room
}

// unlockLeftovers drops the locks that leftovers have on a file.
func (s *Machine) unlockLeftovers(t *Tx, ino rfs.InodeID) {
	if len(s.leftovers) > 0 {
		s.unlockSessions(t, ino, func(id rfs.SessionID) bool { return s.leftovers[id] != nil })
	}
}

// locksOf returns the locks of a file as they are once the leftovers' are dropped, or nil. Nobody may change them.
func (s *Machine) locksOf(ino rfs.InodeID) *lockTable {
	lt := s.locks[ino]
	left := func(id rfs.SessionID) bool { return s.leftovers[id] != nil }
	if lt == nil || len(s.leftovers) == 0 || !slices.ContainsFunc(lt.sessions(), left) {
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

// dropLeftover forgets a leftover that has no files any more.
func (s *Machine) dropLeftover(t *Tx, id rfs.SessionID, l *session) {
	if s.leftovers[id] != nil && len(l.opens)+len(l.locks) == 0 {
		delete(s.leftovers, id)
		t.del(keyOf(t.half, kLeft).u32(uint32(id)))
	}
}

// recovers reports whether the size of a file is still to be recovered, because a session died that wrote it.
func (s *Machine) recovers(ino rfs.InodeID) bool {
	if _, ok := s.recover[ino]; ok || len(s.leftovers) == 0 {
		return ok
	}
	for id, o := range s.opens[ino] {
		if l := s.leftovers[id]; l != nil && l.died && o.writers > 0 && !o.idle {
			return true
		}
	}
	return false
}

// Leftovers returns some of the files that are still to be released.
func (s *Machine) Leftovers(most int) (files []rfs.InodeID) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, l := range s.leftovers {
		for _, some := range []map[rfs.InodeID]struct{}{l.opens, l.locks} {
			for ino := range some {
				if len(files) == most {
					return files
				}
				files = append(files, ino)
			}
		}
	}
	return files
}

func (l *session) encodeLeftover() []byte {
	e := codec.NewEncoder(1)
	e.U8(codec.Bit(l.died))
	return e
}

func (s *Machine) loadLeftover(k, v []byte) error {
	d := codec.NewDecoder(v)
	s.leftovers[rfs.SessionID(binary.BigEndian.Uint32(k))] = &session{died: d.U8()&1 != 0, opens: map[rfs.InodeID]struct{}{}}
	return d.End("leftover")
}
