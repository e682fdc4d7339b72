package tenure

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withHolders     = placement.Version9 // a target that has lost its record does not count as an old copy
	withLostTargets = placement.Version9 // no target can be declared lost, so the remedy is another
)
