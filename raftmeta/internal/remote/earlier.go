package remote

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withMapDifferences = placement.Version2 // a client always fetches the whole map
	withGroups         = placement.Version8 // a leader that refuses the query for the groups has none
)
