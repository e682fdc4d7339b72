package command

import (
	"bytes"
	"regexp"
	"testing"

	"rfs/internal/cli"
)

func TestRing(t *testing.T) {
	skipWithout(t, "/dev/fuse")
	var out, errs bytes.Buffer
	root := newRoot()
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs([]string{"ring", "--rounds", "1", "--mib", "2", "--limit", "20ms"})
	if code := cli.Execute(t.Context(), root); code != 0 {
		t.Fatalf("exit %d: %s", code, &errs)
	}
	if rows := regexp.MustCompile(`(?m)^.*\d (s/GiB|us) +\d+\.\d\d *$`).FindAll(out.Bytes(), -1); len(rows) != 4 {
		t.Fatalf("%d rows have a ratio, want 4:\n%s", len(rows), &out)
	}
}
