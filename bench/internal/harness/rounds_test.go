package harness

import (
	"fmt"
	"slices"
	"testing"
)

func TestCandidatesTakeTurns(t *testing.T) {
	var got string
	for round, name := range Rounds(2, []string{"a", "b"}) {
		got += fmt.Sprint(name, round)
	}
	if got != "a1b1a2b2" {
		t.Error(got)
	}
}

func TestMedian(t *testing.T) {
	for want, values := range map[int][]int{0: nil, 7: {7}, 3: {90, 1, 3}, 5: {3, 90, 1, 5}} {
		before := slices.Clone(values)
		if got := MedianOf(values); got != want || !slices.Equal(values, before) {
			t.Errorf("the median of %v is %d, want %d; the values are now %v", before, got, want, values)
		}
	}
}
