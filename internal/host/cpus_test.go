package host

import "testing"

func TestParseCPUs(t *testing.T) {
	if set, err := ParseCPUs("0-1:64:1023"); err != nil || set.Count() != 4 || !set.IsSet(1) || !set.IsSet(64) || !set.IsSet(1023) {
		t.Errorf("%v, %v", set, err)
	}
	for _, bad := range []string{"", "1:", "2-1", "-1", "0-1024", "0,1", "all"} {
		if _, err := ParseCPUs(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
