// Package testseed defines the -seed flag of randomized tests. Without the flag they run the same way each time. `make
// test-seeds` picks a new seed.
package testseed

import (
	"flag"
	"testing"
)

var seed = flag.Uint64("seed", 1, "of the random tests")

// Of returns the seed for a test, and logs the flag that reproduces the run.
func Of(t testing.TB) uint64 {
	t.Helper()
	t.Logf("to repeat: -seed %d", *seed)
	return *seed
}

// Steps chooses the size of a random or long test. It returns searching if -seed is given, as in `make test-all`, and
// otherwise fixed.
func Steps[N any](fixed, searching N) N {
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "seed" {
			fixed = searching
		}
	})
	return fixed
}
