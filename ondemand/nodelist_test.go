package ondemand

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestNodeLists(t *testing.T) {
	file := filepath.Join(t.TempDir(), "nodes")
	if err := os.WriteFile(file, []byte("\ufeff# rack 1\r\nn1\r\nn1 # again\nn2 slots=4 max-slots=8\n\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for list, want := range map[string]string{
		"n1":                 "n1",
		"n[01-03,07],gpu1":   "n01 n02 n03 n07 gpu1",
		"r[1-2]n[9-10]-ib":   "r1n9-ib r1n10-ib r2n9-ib r2n10-ib",
		"a, b a":             "a b",
		file:                 "n1 n2",
		"":                   "error: empty",
		"n[1-":               `error: "["`,
		"n1]":                `error: "]"`,
		"n[3-1]":             "error: range",
		"n[x]":               "error: range",
		"n[1-70000]":         "error: range",
		"a[1-999]b[1-999]":   "error: more than",
		"/no/such/nodefile1": "error: no such file",
	} {
		names, err := ParseNodes(list)
		if why, wrong := strings.CutPrefix(want, "error: "); wrong {
			if err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("%q: %v, want an error with %q", list, err, why)
			}
		} else if err != nil || !slices.Equal(names, strings.Fields(want)) {
			t.Errorf("%q: %q, %v; want %s", list, names, err, want)
		}
	}
}
