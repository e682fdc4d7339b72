package server

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withSessionOwners = placement.Version3 // a target does not check whose session a request names
	withStoreFormat2  = placement.Version8 // a store keeps its format, so that its server can go back
	withHolders       = placement.Version9 // an old copy or a damaged store does not register as incomplete
)
