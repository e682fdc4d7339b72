package state

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Questions that concern several parts. Each method takes mu, and answers as of one applied index.

// A Summary has the cluster-wide values of the state. The maps and slices in it never change.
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
	FenceBelow uint32 // targets must refuse the ended sessions with lower sequence numbers
}

// Summary returns the present summary.
func (s *Machine) Summary() Summary {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return Summary{
		Half: s.half, Index: s.index, Term: s.term, Members: s.cluster.members, Counters: s.cluster.counters,
		Map: s.cluster.cmap, Sessions: len(s.sessions.live), Waits: len(s.fileLocks.waits), Purges: s.queue.length, Sparse: s.packs.sparse, FenceBelow: s.sessions.fenceBelow,
	}
}

// Delegations returns the grants to recall for a request of session id, and the applied index. These are the other
// sessions' delegations of a directory, or the local locks of a file. A link group or tree is recalled from id, too
// (delegatedNames).
func (s *Machine) Delegations(id rfs.SessionID, ino rfs.InodeID) (gs []Grant, index uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if account := attr.ReservedIn(ino); ino == attr.SpareBytes(account) {
		return s.accounts.spareHolders(account), s.index
	} else if account != 0 {
		return s.accounts.fileReservers(account), s.index
	}
	for other, o := range s.grants.opens[ino] {
		if (other != id || attr.IsGroup(ino) || attr.TopOf(ino) != 0) && o.cache == attr.CacheNames {
			gs = append(gs, Grant{Session: other, Index: o.grant})
		}
	}
	if home, since := s.fileLocks.lockHome(id, ino, grant.Write); home != 0 {
		gs = append(gs, Grant{Session: home, Index: since, Locks: true})
	}
	return gs, s.index
}

// SessionInfos returns all sessions, with the numbers of their open files, directories and locks.
func (s *Machine) SessionInfos() (out []*metapb.SessionInfo) {
	s.mu.RLock()
	waiting := s.fileLocks.onlyWaiting()
	for id, l := range s.sessions.live {
		out = append(out, &metapb.SessionInfo{
			Id: uint32(id), Name: l.name, Locks: uint32(len(l.locks) - waiting[id]),
			Dirs: uint32(l.holdings.dirs), Files: uint32(l.holdings.files), Writing: uint32(l.holdings.writing),
		})
	}
	s.mu.RUnlock()
	slices.SortFunc(out, func(a, b *metapb.SessionInfo) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return out
}

// FullQuotas returns the quotas of which at least the fraction part is used. It returns the fullest first, and no more
// than most.
func (s *Machine) FullQuotas(part float64, most int) (out []attr.Account) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, a := range s.accounts.byID {
		x := attr.Account{Dir: id, Limit: a.limit, Used: s.accounts.usedEverywhere(id)}
		if full := x.Full(); full > 0 && full >= part && !s.accounts.isBranch(id) {
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b attr.Account) int {
		return cmp.Or(cmp.Compare(b.Full(), a.Full()), cmp.Compare(a.Dir, b.Dir))
	})
	out = out[:min(len(out), most)]
	for i := range out {
		if j := s.jobs.spaces[out[i].Dir]; j != nil {
			out[i].Path = "/" + JobsDir + "/" + j.GetName()
		}
	}
	return out
}
