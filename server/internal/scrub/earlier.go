package scrub

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withReplacedShards = placement.Version2 // the scrub replaces no shard that does not fit the others
	withRoutes         = placement.Version8 // a target reads its index in order, whoever leads the slots
)
