package replica

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version. withShedding and withLimits are compared with the version of the
// client, and the others with that of the cluster.
const (
	withJobLoads      = placement.Version2 // the query for the busiest jobs is refused
	withBatchSteps    = placement.Version2 // a Batch is one entry of the log, however long it is
	withSyncedBatches = placement.Version2 // each report of synced slots is a command of its own
	withRangeLeases   = placement.Version2 // an open or a change of size has no range leases to recall
	withFollowerMaps  = placement.Version2 // only the leader answers a query for the map
	withFollowerReads = placement.Version3 // followers answer no reads of names and attributes
	withSilentEnds    = placement.Version3 // the end of a session does not say that its client may come back
	withAskerNonces   = placement.Version3 // a query or a poll without a nonce is accepted
	withServedTimes   = placement.Version4 // a command does not carry the leader's clock
	withRecords       = placement.Version5 // a recovery stores no record of its gap
	withPolicies      = placement.Version7 // a SubtreeCommand does not say that it came with a client's key
	withGrantBounds   = placement.Version8 // a session's bound refuses no open and no delegation
	withShedding      = placement.Version8 // a client would resend a shed request at once
	withLimits        = placement.Version8 // a client's polls take no part in rate limits
	withJobReaders    = placement.Version9 // the directory of the spaces is delegated and recalled like any other
)
