package codec

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withVersionAndTimes = placement.Version2 // an encoded map has no version, DownSince or Maintenance
	withSettings        = placement.Version8 // an encoded map has no RebuildWithin
	withHolders         = placement.Version9 // an encoded map does not have the slots' holders and forfeits
	withRemovals        = placement.Version9 // an encoded map has no Removals
	withRevokedKeys     = placement.Version9 // an encoded map has no RevokedKeys
)
