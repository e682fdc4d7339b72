package main

import "rfs/placement"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withRsyncPatterns = placement.Version7 // a purge may take ** for *, and match a path only from the top
	withRaftGroups    = placement.Version8 // the cluster has only one Raft group
)
