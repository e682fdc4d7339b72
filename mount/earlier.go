package mount

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withACLs       = placement.Version2 // a file has no ACL, and setting one is not supported
	withPageLeases = placement.Version9 // a READ asks for no lease of its pages
)
