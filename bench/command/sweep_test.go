package command

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"rfs/bench/internal/sweep"
	"rfs/internal/cli"
)

func runSweep(t *testing.T, args ...string) *sweep.Map {
	t.Helper()
	var out, errs bytes.Buffer
	root := newRoot()
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs(append([]string{"sweep", "--json"}, args...))
	if code := cli.Execute(t.Context(), root); code != 0 {
		t.Fatalf("exit %d: %s", code, &errs)
	}
	var r sweep.Report
	if err := json.Unmarshal(out.Bytes(), &r); err != nil || len(r.Maps) != 1 {
		t.Fatalf("%v:\n%s", err, &out)
	}
	return r.Maps[0]
}

// TestSweepByCounts keeps lines of the map flat. A cliff that must stay shows that the sweep would find another.
func TestSweepByCounts(t *testing.T) {
	skipWithout(t, "/dev/fuse")
	for _, c := range []struct {
		args   string
		points int
		cliffs []string
	}{
		{"--workloads overwrite-files --axes age,place --at size=1k", 8, nil},
		{"--workloads update --axes way --at size=8k,call=64,order=forward", 3, []string{"update: mmap -> syscall", "update: stdio -> syscall"}},
	} {
		m := runSweep(t, strings.Fields("--counts "+c.args)...)
		var cliffs []string
		for _, found := range m.Cliffs {
			cliffs = append(cliffs, found.Workload+": "+found.From+" -> "+found.To)
		}
		if slices.Sort(cliffs); len(m.Points) != c.points || !slices.Equal(cliffs, c.cliffs) {
			t.Errorf("sweep --counts %s: %d points and the cliffs %+v, want %d and %q", c.args, len(m.Points), m.Cliffs, c.points, c.cliffs)
		}
	}
}

func TestASweepThatMeasuresNothingFails(t *testing.T) {
	var errs bytes.Buffer
	root := newRoot()
	root.SetErr(&errs)
	root.SetArgs([]string{"sweep", "--dir", t.TempDir(), "--axes", "order", "--at", "place=job"})
	if code := cli.Execute(t.Context(), root); code != 2 || !strings.Contains(errs.String(), "nothing was measured") {
		t.Errorf("exit %d: %s", code, &errs)
	}
}

func TestSweepOfADirectory(t *testing.T) {
	dir, page := t.TempDir(), filepath.Join(t.TempDir(), "map.html")
	m := runSweep(t, "--dir", dir, "--html", page, "--rounds", "1", "--max-size", "8k", "--workloads", "read-samples,update,append-lines")
	for _, p := range m.Points {
		if p.Bytes == 0 || p.Place != "plain" || p.Second != "none" || p.Age == "snapshot" {
			t.Errorf("measured %+v", p)
		}
	}
	if text, err := os.ReadFile(page); len(m.Points) < 40 || !bytes.Contains(text, []byte(`id="append-lines"`)) {
		t.Errorf("%d points, and a page of %d bytes: %v", len(m.Points), len(text), err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}
