package state

import (
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state/internal/grants"
	"rfs/raftmeta/state/internal/names"
	"rfs/raftmeta/state/internal/store"
)

// This file has the questions about sessions, and about what they hold.

// ReleaseStep is how many open and locked files one command releases, which takes a few milliseconds.
const ReleaseStep = names.ReleaseStep

// RequestID is the nonce and the sequence number of a command.
type RequestID = store.RequestID

// An Opener is a session that has, or had, a file open.
type Opener = store.Opener

// A Grant identifies a session that must lower its cache mode for an inode.
type Grant = grants.Grant

// A GrantCount says how many grants of one kind a session holds, and how many all sessions hold together.
type GrantCount = grants.GrantCount

// Delegations returns the grants to recall for a request of session id, and the applied index. These are the other
// sessions' delegations of a directory, or the local locks of a file. A link group or tree is recalled from id, too
// (delegatedNames).
func (s *Machine) Delegations(id rfs.SessionID, ino rfs.InodeID) (gs []Grant, index uint64) {
	return s.m.Delegations(id, ino)
}

// SessionInfos returns all sessions, with the numbers of their open files, directories and locks.
func (s *Machine) SessionInfos() (out []*metapb.SessionInfo) { return s.m.SessionInfos() }

// SessionInfo is SessionInfos for one session, whose waits count as locks.
func (s *Machine) SessionInfo(id rfs.SessionID) []*metapb.SessionInfo { return s.m.SessionInfo(id) }

// Answered reports whether a command was applied already.
func (s *Machine) Answered(k RequestID) bool { return s.m.Answers.Answered(k) }

// LockStatus returns how a wait for a lock ended, or nil while it goes on.
func (s *Machine) LockStatus(k RequestID, id rfs.SessionID) *metapb.Response {
	return s.m.FileLocks.LockStatus(k, id)
}

// Lead starts a new leader with no claims. The first entry of its term must have been applied.
func (s *Machine) Lead(term uint64) { s.m.Grants.Lead(term) }

// Resign forgets the claims.
func (s *Machine) Resign() { s.m.Grants.Resign() }

// Clear checks a session's command against the claims before it is proposed, and sets Command.Cleared. No conflicting
// claim is granted until the caller calls end, which it does when the command is applied or the leadership is over. If
// a claim is in the way, Clear returns the command's answer instead.
func (s *Machine) Clear(cmd *metapb.Command) (end func(), no *metapb.Response) {
	return s.m.Grants.Clear(cmd)
}

// PendingRecalls returns the sessions that must lower their cache of a file, the applied index, and whether the file's
// size is still to be recovered.
func (s *Machine) PendingRecalls(ino rfs.InodeID) (gs []Grant, index uint64, recovering bool) {
	return s.m.Grants.PendingRecalls(ino)
}

// MayRegain reports whether a session that uses a file is eligible for a higher cache mode.
func (s *Machine) MayRegain(ino rfs.InodeID, id rfs.SessionID) bool {
	s.m.RLock()
	defer s.m.RUnlock()
	return s.m.Grants.MayRegain(ino, id)
}

// Writers returns the sessions other than id that may know a newer size of a file, and whether the size is still to be
// recovered.
func (s *Machine) Writers(id rfs.SessionID, ino rfs.InodeID) (ids []rfs.SessionID, recovering bool) {
	return s.m.Grants.Writers(id, ino)
}

// Stale reports whether a session other than id may know a newer size of a file, or the size is still to be recovered.
func (s *Machine) Stale(id rfs.SessionID, ino rfs.InodeID) bool { return s.m.Grants.Stale(id, ino) }

// GrantCounts counts the open files and the delegations.
func (s *Machine) GrantCounts(id rfs.SessionID) (files, dirs GrantCount) {
	return s.m.Grants.GrantCounts(id)
}

// OldDelegations returns up to n of a session's delegations, the oldest among a sample, and the applied index. It
// leaves trees out, since each of them stands for many directories.
func (s *Machine) OldDelegations(id rfs.SessionID, n int) (old map[rfs.InodeID]Grant, index uint64) {
	return s.m.Grants.OldDelegations(id, n)
}

// Users returns the sessions that use a file. Idle openers do not count, here and below.
func (s *Machine) Users(ino rfs.InodeID) (ids []rfs.SessionID) { return s.m.Grants.Users(ino) }

// UserCount returns how many sessions use a file.
func (s *Machine) UserCount(ino rfs.InodeID) int { return s.m.Grants.UserCount(ino) }

// Uses reports whether a session uses a file.
func (s *Machine) Uses(id rfs.SessionID, ino rfs.InodeID) bool { return s.m.Grants.Uses(id, ino) }

// UsedByAny reports whether a file is in use by one of these sessions, or by an ended session that is not released
// yet.
func (s *Machine) UsedByAny(these map[rfs.SessionID]struct{}, ino rfs.InodeID) bool {
	return s.m.Grants.UsedByAny(these, ino)
}

// Recovers reports whether the size of a file is still to be recovered.
func (s *Machine) Recovers(ino rfs.InodeID) bool {
	s.m.RLock()
	defer s.m.RUnlock()
	return s.m.Grants.Recovers(ino)
}

// Unrecovered returns the layouts of the files whose writers died, and whose sizes are still to be recovered.
func (s *Machine) Unrecovered() map[rfs.InodeID]rfs.Layout { return s.m.Grants.Unrecovered() }

// IsAwaiting reports whether a command waits for an intent of its own.
func (s *Machine) IsAwaiting(k RequestID) bool { return s.m.Intents.IsAwaiting(k) }

// SessionOwner returns the nonce of the client that opened a session, or 0 if the session has ended, and whether the
// session has begun at all.
func (s *Machine) SessionOwner(id rfs.SessionID) (nonce uint64, begun bool) {
	return s.m.Sessions.SessionOwner(id)
}

// HeartbeatReply returns the answer to a daemon's heartbeat.
func (s *Machine) HeartbeatReply(h *metapb.Heartbeat, lease time.Duration) *metapb.HeartbeatReply {
	return s.m.Sessions.HeartbeatReply(h, lease)
}

// WatchesLocks reports whether an expired client, other than the one with this nonce, may come back for its locks of a
// file. The leader then grants no local locks for the file, so that it sees which locks are taken.
func (s *Machine) WatchesLocks(ino rfs.InodeID, nonce uint64, now time.Time) bool {
	return s.m.Lapses.WatchesLocks(ino, nonce, now)
}

// HasSession reports whether a session has not ended.
func (s *Machine) HasSession(id rfs.SessionID) bool { return s.m.Sessions.HasSession(id) }

// SessionName returns the name of a session, or "" if it has ended.
func (s *Machine) SessionName(id rfs.SessionID) string { return s.m.Sessions.SessionName(id) }

// SessionNames returns the names of all sessions.
func (s *Machine) SessionNames() map[rfs.SessionID]string { return s.m.Sessions.SessionNames() }

// Leftovers returns some of the files that are still to be released.
func (s *Machine) Leftovers(most int) (files []rfs.InodeID) { return s.m.Sessions.Leftovers(most) }
