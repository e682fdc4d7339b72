package keptmap

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withRecords     = placement.Version5 // the service has no record of gaps to check the kept map against
	withCertainGaps = placement.Version9 // the first map after a start replaces the kept one, even if it is older
	withRevokedKeys = placement.Version9 // a recovery has no revoked keys to merge
)
