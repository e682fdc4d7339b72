package earlier

import (
	"slices"
	"testing"
)

func TestSelected(t *testing.T) {
	for list, want := range map[string][]int{"": {1, 2, 3, 4}, "0": nil, "3": {3}, "2,1": {1, 2}} {
		t.Setenv("RFS_TEST_RELEASES", list)
		if got, err := Selected(); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q selects %v, want %v: %v", list, got, want, err)
		}
	}
	for _, list := range []string{"99", "0.3", "1,", "0,1", "any"} {
		t.Setenv("RFS_TEST_RELEASES", list)
		if got, err := Selected(); err == nil {
			t.Errorf("%q selects %v, want an error", list, got)
		}
	}
}
