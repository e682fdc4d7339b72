package peering

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withRecoveryCounts = placement.Version9 // a further group's count of recoveries is not caught up, or in stamps
	withSnapshotCounts = placement.Version9 // each group counts a user's snapshots by itself
)
