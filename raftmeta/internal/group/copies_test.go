package group

import "testing"

func TestIsSameHost(t *testing.T) {
	for ends, want := range map[[2]string]bool{
		{"a (10.0.0.1:5000)", "10.0.0.1:7440"}: true, {"a ([fd00::1]:5000)", "[fd00::1]:7440"}: true,
		{"a (10.0.0.2:5000)", "10.0.0.1:7440"}: false, {"a (127.0.0.1:5000)", "127.0.0.1:7440"}: false, {"a (@)", "10.0.0.1:7440"}: false,
	} {
		if isSameHost(t.Context(), ends[0], ends[1]) != want {
			t.Errorf("%q: want %v", ends, want)
		}
	}
}
