package heal

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withBackground     = placement.Version2 // no Job is marked as background work
	withReplacedShards = placement.Version2 // CheckEmpty reports a shard that does not fit, but leaves it
	withChangeSets     = placement.Version8 // slots have no rounds, and a resync compares all stripes
)
