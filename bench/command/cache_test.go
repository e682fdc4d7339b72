package command

import (
	"bytes"
	"regexp"
	"testing"

	"rfs/internal/cli"
)

func TestCache(t *testing.T) {
	skipWithout(t, "/dev/fuse")
	var out, errs bytes.Buffer
	root := newRoot()
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs([]string{"cache", "--rounds", "1", "--mib", "3", "--files", "16", "--dir", "/dev/shm"})
	if code := cli.Execute(t.Context(), root); code != 0 {
		t.Fatalf("exit %d: %s", code, &errs)
	}
	if rows := regexp.MustCompile(`(?m)^.*\d (s/GiB|us) +\d+\.\d\d +0 *$`).FindAll(out.Bytes(), -1); len(rows) != 4 {
		t.Fatalf("%d rows have a ratio and no READ, want 4:\n%s", len(rows), &out)
	}
}
