package fsck

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withChecks        = placement.Version2 // a check is refused
	withTrashRepairs  = placement.Version7 // the repair of an unreachable inode is refused
	withEmptiedShards = placement.Version8 // a check does not look for emptied shards
	withDamageRecords = placement.Version9 // the service has no record of damaged files
	withQueuedOrphans = placement.Version9 // only the check deletes an orphan's shards, without the cleaner
)
