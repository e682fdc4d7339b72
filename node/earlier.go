package node

import "rfs/placement"

// This file has what only earlier cluster versions need.

// The comment says what holds before that version.
const withNodeKeys = placement.Version9 // node keys are refused, and none can be revoked
