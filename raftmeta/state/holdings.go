package state

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// holdings counts the open records of one session, or of all.
type holdings struct {
	files, writing int // open files, and those of them that are open for writing
	dirs           int // delegations
}

// note updates the counts after a session has opened, closed or changed its use of an inode.
func (h *holdings) note(was, is stance) {
	h.add(was, -1)
	h.add(is, 1)
}

func (h *holdings) add(s stance, n int) {
	switch {
	case !s.open:
	case s.cache == attr.CacheNames:
		h.dirs += n
	case s.forWriting:
		h.files, h.writing = h.files+n, h.writing+n
	default:
		h.files += n
	}
}

// A GrantCount says how many grants of one kind a session holds, and how many all sessions hold together.
type GrantCount struct{ Own, All, Sessions int }

// GrantCounts counts the open files and the delegations.
func (g *grants) GrantCounts(id rfs.SessionID) (files, dirs GrantCount) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var own holdings
	if l := g.sessions.live[id]; l != nil {
		own = l.holdings
	}
	sessions := len(g.sessions.live)
	return GrantCount{own.files, g.holdings.files, sessions}, GrantCount{own.dirs, g.holdings.dirs, sessions}
}

// OldDelegations returns up to n of a session's delegations, the oldest among a sample, and the applied index. It
// leaves trees out, since each of them stands for many directories.
func (g *grants) OldDelegations(id rfs.SessionID, n int) (old map[rfs.InodeID]Grant, index uint64) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	l := g.sessions.live[id]
	if l == nil {
		return nil, g.index
	}
	var sample []rfs.InodeID
	visited := 0
	for ino := range l.opens { // a map's order is random
		if g.opens[ino][id].cache == attr.CacheNames && attr.TopOf(ino) == 0 {
			sample = append(sample, ino)
		}
		if visited++; visited == walkStep || len(sample) >= 4*n {
			break
		}
	}
	since := func(ino rfs.InodeID) uint64 { return g.opens[ino][id].grant }
	slices.SortFunc(sample, func(a, b rfs.InodeID) int { return cmp.Compare(since(a), since(b)) })
	old = map[rfs.InodeID]Grant{}
	for _, ino := range sample[:min(n, len(sample))] {
		old[ino] = Grant{Session: id, Index: since(ino)}
	}
	return old, g.index
}

// overBound returns the refusal of a command that the leader has marked with no_grants (replica/bound.go), or nil. A
// file that the session has open costs nothing more, and it must be able to use that file again after it was idle.
func (g *grants) overBound(id rfs.SessionID, cmd *metapb.Command) *metapb.Response {
	switch {
	case !cmd.GetNoGrants():
	case cmd.GetDelegate() != nil:
		return metapb.Refused(wire.StatusTooManyOpen)
	case cmd.GetCreate().GetOpen() != 0,
		cmd.GetOpen() != nil && g.opens[rfs.InodeID(cmd.GetOpen().GetInode())][id] == nil:
		return metapb.Refuse(wire.StatusTooManyOpen, "this client has its share of the cluster's %d open files: "+
			"close some (rfs client ls), or raise meta.max_grants on the replicas", g.holdings.files)
	}
	return nil
}
