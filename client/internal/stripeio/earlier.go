package stripeio

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withNotedPages     = placement.Version2 // the targets do not record which pages a client caches
	withRangeReads     = placement.Version3 // a READ has only one range
	withMasks          = placement.Version3 // each run of scattered bytes takes a segment of its own
	withCommitsInSyncs = placement.Version7 // a SYNC carries no COMMITs
	withSharedPrepares = placement.Version9 // the PREPAREs of buffered writes do not share messages
	withTrustedClocks  = placement.Version9 // the client does not follow a truncation's clock that is far ahead
)
