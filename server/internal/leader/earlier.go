package leader

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withAskedFolds = placement.Version8 // only a slot's leader looks for stripes to fold
	withFoldTags   = placement.Version9 // a fold has the tag of its last overlay
)
