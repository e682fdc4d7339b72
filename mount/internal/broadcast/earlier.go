package broadcast

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withDiskCache = placement.Version3 // a broadcast is refused, since reads bypass the cache
	withHashes    = placement.Version6 // files have no recorded hashes to compare pieces with
)
