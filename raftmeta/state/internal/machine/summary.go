package machine

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state/internal/cluster"
	"rfs/raftmeta/state/internal/grants"
	"rfs/raftmeta/state/internal/jobs"
	"rfs/raftmeta/state/internal/sessions"
)

// Questions that concern several parts. Each method takes the lock, and answers as of one applied index.

// A Summary has the cluster-wide values of the state. The maps and slices in it never change.
type Summary struct {
	Half       byte
	Index      uint64 // of the last entry that was applied
	Term       uint64 // of that entry
	Members    cluster.Membership
	Counters   cluster.Counters
	Map        *placement.Map
	Sessions   int
	Waits      int    // requests for locks that wait, or were granted and not acknowledged
	Purges     uint64 // inodes, and ranges of numbers, whose shards are still to be deleted
	Sparse     int    // packs that are under half full
	FenceBelow uint32 // targets must refuse the ended sessions with lower sequence numbers
}

// Summary returns the present summary. It takes the lock.
func (s *Machine) Summary() Summary {
	s.RLock()
	defer s.RUnlock()
	return Summary{
		Half: s.Half(), Index: s.Applied(), Term: s.Term(), Members: s.Cluster.Members(),
		Counters: s.Cluster.Counters(),
		Map:      s.Cluster.Current(), Sessions: s.Sessions.Count(), Waits: s.FileLocks.Waits(),
		Purges: s.Queue.Length(),
		Sparse: s.Packs.Sparse(), FenceBelow: s.Sessions.FenceBelow(),
	}
}

// Delegations returns the grants to recall for a request of session id, and the applied index. These are the other
// sessions' delegations of a directory, or the local locks of a file. A link group or tree is recalled from id, too
// (delegatedNames). It takes the lock.
func (s *Machine) Delegations(id rfs.SessionID, ino rfs.InodeID) (gs []grants.Grant, index uint64) {
	s.RLock()
	defer s.RUnlock()
	if account := attr.ReservedIn(ino); ino == attr.SpareBytes(account) {
		return s.Accounts.SpareHolders(account), s.Applied()
	} else if account != 0 {
		return s.Accounts.FileReservers(account), s.Applied()
	}
	for other, o := range s.Grants.OpensOf(ino) {
		if (other != id || attr.IsGroup(ino) || attr.TopOf(ino) != 0) && o.Cache() == attr.CacheNames {
			gs = append(gs, grants.Grant{Session: other, Index: o.Granted()})
		}
	}
	if home, since := s.FileLocks.LockHome(id, ino, grant.Write); home != 0 {
		gs = append(gs, grants.Grant{Session: home, Index: since, Locks: true})
	}
	return gs, s.Applied()
}

// SessionInfos returns all sessions, with the numbers of their open files, directories and locks. It takes the lock.
func (s *Machine) SessionInfos() (out []*metapb.SessionInfo) {
	s.RLock()
	waiting := s.FileLocks.OnlyWaiting()
	for id, l := range s.Sessions.All() {
		out = append(out, infoOf(id, l, waiting[id]))
	}
	s.RUnlock()
	slices.SortFunc(out, func(a, b *metapb.SessionInfo) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return out
}

// SessionInfo is SessionInfos for one session, whose waits count as locks. It takes the lock.
func (s *Machine) SessionInfo(id rfs.SessionID) []*metapb.SessionInfo {
	s.RLock()
	defer s.RUnlock()
	if l := s.Sessions.Live(id); l != nil {
		return []*metapb.SessionInfo{infoOf(id, l, 0)}
	}
	return nil
}

func infoOf(id rfs.SessionID, l *sessions.Session, waiting int) *metapb.SessionInfo {
	return &metapb.SessionInfo{
		Id: uint32(id), Name: l.Name, Locks: uint32(len(l.Locks) - waiting),
		Dirs: uint32(l.Holdings.Dirs), Files: uint32(l.Holdings.Files), Writing: uint32(l.Holdings.Writing),
	}
}

// FullQuotas returns the quotas of which at least the fraction part is used. It returns the fullest first, and no more
// than most. It takes the lock.
func (s *Machine) FullQuotas(part float64, most int) (out []attr.Account) {
	s.RLock()
	defer s.RUnlock()
	out = s.Accounts.Fullest(part, most)
	for i := range out {
		if j := s.Jobs.Space(out[i].Dir); j != nil {
			out[i].Path = "/" + jobs.JobsDir + "/" + j.GetName()
		}
	}
	return out
}
