//go:build !invariants && !race

// Package invariants says whether costly checks of invariants run. They run with the
// build tag "invariants" and under the race detector. Enabled is a constant, so that
// the checks cost nothing in other builds.
package invariants

import "sync"

// Enabled is false: the costly checks are compiled out.
const Enabled = false

// A Pool is a sync.Pool for large buffers.
type Pool = sync.Pool
