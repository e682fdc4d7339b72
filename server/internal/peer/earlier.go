package peer

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withHolders      = placement.Version9 // no member is Current, and no holder is away
	withPassedFloors = placement.Version9 // a target has no sources for the floors of truncations
)
