package state

import (
	"slices"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// lapses remember what other clients do to the files that a silent session wrote or locked when it expired. Its client may
// come back. It then opens and locks these files again, and asks whether anybody has used them meanwhile (package client/resume).
//
// Lapses are in memory only, and Apply never reads them. A replica that has restarted, or forgotten a lapse, vouches for nothing.
type lapses struct {
	of    map[rfs.InodeID][]*lapse
	order []*lapse // oldest first
}

type lapse struct {
	file    rfs.InodeID
	session rfs.SessionID
	nonce   uint64    // of its client, whose later sessions do not count as others
	at      int64     // ns since 1970
	locked  bool      // the session had locks of the file, or answered for them
	spared  attr.Uses // uses that no other client has made since
}

const (
	// maxLapses bounds the lapses, each of which takes some 100 bytes.
	maxLapses = 1 << 18
	// watchTime is how long after a lapse the locks of its file stay at the service.
	watchTime = time.Hour
)

// noteLapses begins the lapses of a session that is about to end.
func (s *Machine) noteLapses(t *Tx, id rfs.SessionID, l *session) {
	add := func(ino rfs.InodeID, locked bool) {
		x := &lapse{file: ino, session: id, nonce: l.nonce, at: t.now, locked: locked, spared: attr.AllUses}
		for other, o := range s.opens[ino] {
			if other != id && o.writers > 0 && !o.idle {
				x.spared &^= attr.UseWrite
				break
			}
		}
		s.lapses.add(x)
	}
	for ino := range l.locks {
		add(ino, true)
	}
	for ino := range l.opens {
		if _, locked := l.locks[ino]; !locked && s.opens[ino][id].writers > 0 {
			add(ino, false)
		}
	}
}

func (ls *lapses) add(x *lapse) {
	if ls.of == nil {
		ls.of = map[rfs.InodeID][]*lapse{}
	}
	ls.of[x.file], ls.order = append(ls.of[x.file], x), append(ls.order, x)
	if len(ls.order) <= maxLapses {
		return
	}
	file := ls.order[0].file
	ls.order = ls.order[1:]
	if ls.of[file] = ls.of[file][1:]; len(ls.of[file]) == 0 {
		delete(ls.of, file)
	}
}

// noteUse notes that a session uses a file.
func (s *Machine) noteUse(id rfs.SessionID, ino rfs.InodeID, use attr.Uses) {
	for _, x := range s.lapses.of[ino] {
		if l := s.sessions[id]; l != nil && l.nonce != x.nonce {
			x.spared &^= use
		}
	}
}

// noteLocks is noteUse for all who hold locks of a file. A session that answers for them itself may take any.
func (s *Machine) noteLocks(ino rfs.InodeID, lt *lockTable) {
	if len(s.lapses.of[ino]) == 0 {
		return
	}
	// Two holders stand for all: one of them is another client than that of a lapse.
	holders := map[attr.Uses][]rfs.SessionID{attr.UseWriteLock: {lt.home}}
	note := func(id rfs.SessionID, of attr.LockType) {
		use := attr.UseReadLock
		if of == attr.WriteLock {
			use = attr.UseWriteLock
		}
		if ids := holders[use]; len(ids) < 3 && s.sessions[id] != nil && !slices.Contains(ids, id) {
			holders[use] = append(ids, id)
		}
	}
	for i := range lt.held {
		note(lt.held[i].Who.Session, lt.held[i].Type)
	}
	for _, w := range lt.waits {
		if w.granted {
			note(w.want.Who.Session, w.want.Type)
		}
	}
	for use, ids := range holders {
		for _, id := range ids {
			s.noteUse(id, ino, use)
		}
	}
}

// WatchesLocks reports whether another client than that of nonce may come back for its locks of a file. The leader then keeps
// the file's locks at the service, where it sees which are taken.
func (s *Machine) WatchesLocks(ino rfs.InodeID, nonce uint64, now time.Time) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.ContainsFunc(s.lapses.of[ino], func(x *lapse) bool {
		return x.locked && x.nonce != nonce && x.spared&attr.UseWriteLock != 0 && now.Sub(time.Unix(0, x.at)) < watchTime
	})
}

func (s *Machine) untouched(op *metapb.Untouched) *metapb.Response {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, x := range s.lapses.of[rfs.InodeID(op.GetInode())] {
		if x.session == rfs.SessionID(op.GetSession()) {
			return &metapb.Response{Untouched: uint32(x.spared)}
		}
	}
	return &metapb.Response{}
}
