package simnet

import (
	"testing"
	"testing/synctest"
)

// Run runs a subtest in its own synctest bubble. Subtests cannot be started from inside a bubble.
func Run(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}
