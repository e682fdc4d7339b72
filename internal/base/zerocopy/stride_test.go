package zerocopy

import (
	"slices"
	"testing"
)

func TestRuns(t *testing.T) {
	for _, c := range []struct {
		Stride
		n    int
		want []int // offset and length of each run
	}{
		{Stride{}, 0, nil},
		{Stride{}, 7, []int{0, 7}},
		{Stride{2, 3, 0}, 7, []int{0, 7}},
		{Stride{2, 3, 10}, 1, []int{0, 1}},
		{Stride{2, 3, 10}, 7, []int{0, 2, 12, 3, 25, 2}},
		{Stride{0, 0, 1}, 99, []int{0, 0, 1, 0, 2, 0, 3, 0, 4, 0, 5, 0, 6, 0, 7, 99}},
	} {
		var got []int
		for at, n := range c.Runs(c.n) {
			got = append(got, at, n)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
