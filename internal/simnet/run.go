package simnet

import (
	"testing"
	"testing/synctest"
)

// Run runs a subtest in a bubble of its own. A bubble cannot have subtests.
func Run(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}
