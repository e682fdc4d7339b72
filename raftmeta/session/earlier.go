package session

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withCounts        = placement.Version2 // a poll reports no counts
	withWrittenCounts = placement.Version2 // a Commit does not count the written bytes and stripes
	withSparseGrowth  = placement.Version2 // a truncation does not say that the bytes which it adds are a hole
	withUmasks        = placement.Version2 // the client applies the umask itself
	withCheckedInodes = placement.Version2 // a removal or a rename does not name the inodes that it expects
	withRuns          = placement.Version3 // a Commit has no Run, Gaps, Unsent or Forward
	withUntouched     = placement.Version3 // the service cannot tell who has used a file since a session expired
	withSnapshots     = placement.Version4 // no directory lists snapshots
	withStock         = placement.Version6 // requests for the stock are refused
	withRemovers      = placement.Version7 // a removal does not name its process
	withWhiteouts     = placement.Version7 // a rename with a whiteout is invalid
	withRaftGroups    = placement.Version8 // the cluster has only one Raft group
	withLimits        = placement.Version8 // requests for rate limits are refused
	withKeptPacks     = placement.Version9 // no pack is kept for a backup
	withUnsynced      = placement.Version9 // a Commit says nothing of unsynced writes
	withPoolRemoval   = placement.Version9 // no pool can be removed
	withSuccessors    = placement.Version9 // a session cannot inherit from another, or end one that was killed
)
