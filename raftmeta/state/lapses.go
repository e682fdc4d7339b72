package state

import (
	"slices"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// lapses records what other clients do to the files that a session was writing or locking when it expired. Its client
// may come back, open and lock these files again, and ask whether anybody has used them meanwhile (package
// client/resume).
//
// Lapses are in memory only, and Apply never reads them. A replica that has restarted or forgotten a lapse answers
// that the file may have been used.
type lapses struct {
	*store
	sessions *sessions

	of    map[rfs.InodeID][]*lapse
	order []*lapse // oldest first
}

type lapse struct {
	file    rfs.InodeID
	session rfs.SessionID
	nonce   uint64    // identifies the client, whose later sessions do not count as other clients
	at      int64     // ns since 1970
	locked  bool      // the session held locks on the file, or managed them locally
	spared  attr.Uses // uses that no other client has made since
}

const (
	// maxLapses bounds the lapses, each of which takes some 100 bytes.
	maxLapses = 1 << 18
	// watchTime is how long after a lapse the locks of its file stay at the service.
	watchTime = time.Hour
)

func (ls *lapses) load(reader) error {
	ls.of, ls.order = map[rfs.InodeID][]*lapse{}, nil
	return nil
}

func (ls *lapses) add(x *lapse) {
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

func (ls *lapses) noteUse(id rfs.SessionID, ino rfs.InodeID, use attr.Uses) {
	for _, x := range ls.of[ino] {
		if l := ls.sessions.live[id]; l != nil && l.nonce != x.nonce {
			x.spared &^= use
		}
	}
}

// noteLocks calls noteUse for the holders of a file's locks. A session that manages the locks locally could take any
// lock, so it counts as holding a write lock.
func (ls *lapses) noteLocks(ino rfs.InodeID, lt *lockTable) {
	if len(ls.of[ino]) == 0 {
		return
	}
	// A few holders are enough: of any two, at least one belongs to a different client than a given lapse.
	holders := map[attr.Uses][]rfs.SessionID{attr.UseWriteLock: {lt.home}}
	for l := range lt.granted {
		use, id := attr.UseReadLock, l.Who.Session
		if l.Type == attr.WriteLock {
			use = attr.UseWriteLock
		}
		if ids := holders[use]; len(ids) < 3 && ls.sessions.live[id] != nil && !slices.Contains(ids, id) {
			holders[use] = append(ids, id)
		}
	}
	for use, ids := range holders {
		for _, id := range ids {
			ls.noteUse(id, ino, use)
		}
	}
}

// WatchesLocks reports whether an expired client, other than the one with this nonce, may come back for its locks of a
// file. The leader then grants no local locks for the file, so that it sees which locks are taken.
func (ls *lapses) WatchesLocks(ino rfs.InodeID, nonce uint64, now time.Time) bool {
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	return slices.ContainsFunc(ls.of[ino], func(x *lapse) bool {
		return x.locked && x.nonce != nonce && x.spared&attr.UseWriteLock != 0 && now.Sub(time.Unix(0, x.at)) < watchTime
	})
}

func (ls *lapses) untouched(op *metapb.Untouched) *metapb.Response {
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	for _, x := range ls.of[rfs.InodeID(op.GetInode())] {
		if x.session == rfs.SessionID(op.GetSession()) {
			return &metapb.Response{Untouched: uint32(x.spared)}
		}
	}
	return &metapb.Response{}
}
