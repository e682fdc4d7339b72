package state

import (
	"maps"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// Questions about the state. Each method takes mu, and answers as of one applied index.

// A Summary has the parts of the state of which there is one each. The maps and slices in it never change.
type Summary struct {
	Half       byte
	Index      uint64 // of the last entry that was applied
	Term       uint64 // of that entry
	Members    Membership
	Counters   counters
	Map        *placement.Map
	Sessions   int
	Waits      int    // requests for locks that wait, or were granted and not acknowledged
	Purges     uint64 // inodes, and ranges of numbers, whose shards are still to be deleted
	Sparse     int    // packs that are under half full
	FenceBelow uint32 // each target must refuse the sessions whose ends have numbers below this one
}

// Summary returns the present summary.
func (s *Machine) Summary() Summary {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return Summary{
		Half: s.half, Index: s.index, Term: s.term, Members: s.members, Counters: s.counters,
		Map: s.cmap, Sessions: len(s.sessions), Waits: len(s.waits), Purges: s.purges, Sparse: s.sparse, FenceBelow: s.fenceBelow,
	}
}

// Map returns the cluster map. Nobody may change it.
func (s *Machine) Map() *placement.Map {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.cmap
}

// HasSession reports whether a session has not ended.
func (s *Machine) HasSession(id rfs.SessionID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sessions[id] != nil
}

// SessionNames returns the names of all sessions.
func (s *Machine) SessionNames() map[rfs.SessionID]string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	names := make(map[rfs.SessionID]string, len(s.sessions))
	for id, l := range s.sessions {
		names[id] = l.name
	}
	return names
}

// A Grant is the cache mode of an inode that a session must lower.
type Grant struct {
	Session rfs.SessionID
	Mode    attr.CacheMode // that it may keep
	Index   uint64         // Raft index of the grant
	Locks   bool           // the session answers for the locks of the file
}

// Delegations returns the grants of the sessions other than id to which a directory is delegated, or of the one which answers for the locks
// of a file, and the applied index. A link group is recalled from id, too (delegatedLinks).
func (s *Machine) Delegations(id rfs.SessionID, ino rfs.InodeID) (gs []Grant, index uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if account := attr.ReservedIn(ino); account != 0 {
		return s.fileReservers(account), s.index
	}
	for other, o := range s.opens[ino] {
		if (other != id || attr.IsGroup(ino)) && o.cache == attr.CacheNames {
			gs = append(gs, Grant{Session: other, Index: o.grant})
		}
	}
	if home, since := s.lockHome(id, ino); home != 0 {
		gs = append(gs, Grant{Session: home, Index: since, Locks: true})
	}
	return gs, s.index
}

// PendingRecalls returns the sessions that must lower their cache of a file, the applied index, and whether the file's
// size is still to be recovered.
func (s *Machine) PendingRecalls(ino rfs.InodeID) (gs []Grant, index uint64, recovering bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, mode := range s.recalls(ino) {
		gs = append(gs, Grant{Session: id, Mode: mode, Index: s.opens[ino][id].grant})
	}
	return gs, s.index, s.recovers(ino)
}

// Writers returns the sessions other than id that may know a newer size of a file, and whether the size is still to be
// recovered.
func (s *Machine) Writers(id rfs.SessionID, ino rfs.InodeID) (ids []rfs.SessionID, recovering bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.writers(id, ino), s.recovers(ino)
}

func (s *Machine) writers(id rfs.SessionID, ino rfs.InodeID) (ids []rfs.SessionID) {
	for other, o := range s.opens[ino] {
		if o.cache == attr.CacheNames && o.writers == 0 { // so are all the others, which may be thousands
			return nil
		}
		if other != id && o.writers > 0 && !o.idle {
			ids = append(ids, other)
		}
	}
	return ids
}

// Answered reports whether a command was applied already.
func (s *Machine) Answered(k RequestID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	a := s.askers[k.Nonce]
	return a != nil && (k.Seq < a.low || a.results[k.Seq] != nil)
}

// Users returns the sessions that use a file.
func (s *Machine) Users(ino rfs.InodeID) (ids []rfs.SessionID) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, o := range s.opens[ino] {
		if !o.idle {
			ids = append(ids, id)
		}
	}
	return ids
}

// MayRegain reports whether a session that uses a file may have a higher cache mode than it has.
func (s *Machine) MayRegain(ino rfs.InodeID, id rfs.SessionID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mayRegain(ino, id)
}

// Attr returns the attributes of an inode, nil if there is none.
func (s *Machine) Attr(ino rfs.InodeID) (*attr.Attr, error) {
	v := s.View()
	defer v.Close()
	n, err := v.node(ino)
	if n == nil || err != nil {
		return nil, err
	}
	return &n.Attr, nil
}

// Unrecovered returns the layouts of the files whose writers died, and whose sizes are still to be recovered.
func (s *Machine) Unrecovered() map[rfs.InodeID]rfs.Layout {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return maps.Clone(s.recover)
}

// PurgeCursors returns how far each target has come in the queue of removed inodes.
func (s *Machine) PurgeCursors() map[rfs.TargetID]PurgeCursor {
	s.mu.RLock()
	defer s.mu.RUnlock()
	at := make(map[rfs.TargetID]PurgeCursor, len(s.cmap.Targets))
	for i := range s.cmap.Targets {
		at[s.cmap.Targets[i].ID] = s.cursors[s.cmap.Targets[i].ID]
	}
	return at
}

// Update has f change the state, and commits the changes as of the entry with that index and term. f may use the methods
// that want mu.
func (s *Machine) Update(index, term uint64, f func(t *Tx) error) (Effects, error) {
	s.mu.Lock()
	defer s.mu.Unlock() // also when the store ends this goroutine
	t := s.begin()
	if err := f(t); err != nil {
		_ = t.Batch.Close() // nothing of it is wanted
		return Effects{}, err
	}
	err := s.commit(t, index, term)
	return t.effects, err
}

// OpenHalf reads the state that a half of the store holds.
func (s *Machine) OpenHalf(half byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.half = half
	return s.load()
}

// Version returns the cluster's.
func (s *Machine) Version() placement.Version {
	return attr.VersionFrom(uint32(s.Map().Version))
}
