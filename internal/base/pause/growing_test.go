package pause

import (
	"testing"
	"time"
)

func TestGrowing(t *testing.T) {
	g := Growing{First: 5, Last: 30}
	for round := range 2 {
		for i, want := range []time.Duration{5, 10, 20, 30, 30} {
			if got := g.Next(); got != want {
				t.Errorf("round %d, pause %d: %d, want %d", round, i, got, want)
			}
		}
		g.Reset()
	}
}

func TestJitter(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		seen[Jitter(5)] = true
	}
	if len(seen) != 3 || !seen[2] || !seen[4] {
		t.Errorf("5 becomes %v, want 2 to 4", seen)
	}
}
