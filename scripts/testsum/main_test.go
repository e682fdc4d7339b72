package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSummary(t *testing.T) {
	const events = `
{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:3: all is well\n"}
{"Action":"pass","Package":"p","Test":"TestA","Elapsed":0.5}
{"Action":"output","Package":"p","Test":"TestB","Output":"    b_test.go:9: want 1, got 2\n"}
{"Action":"output","Package":"p","Test":"TestB","Output":"    b_test.go:12: run again: go test ./p -seed 4\n"}
{"Action":"fail","Package":"p","Test":"TestB","Elapsed":0.1}
{"Action":"output","Package":"p","Test":"TestC","Output":"    c_test.go:4: no device\n"}
{"Action":"skip","Package":"p","Test":"TestC"}
{"Action":"output","Package":"p","Test":"TestE","Output":"    e_test.go:2: to repeat: -seed 1\n"}
{"Action":"output","Package":"p","Test":"TestE","Output":"    e_test.go:3: no device\n"}
{"Action":"skip","Package":"p","Test":"TestE"}
{"Action":"output","Package":"p","Test":"TestD","Output":"    d_test.go:7: run again: go test ./p -seed 5\n"}
{"Action":"output","Package":"p","Test":"TestD","Output":"panic: dead\n"}
{"Action":"fail","Package":"p","Elapsed":1}
{"Action":"pass","Package":"q","Elapsed":1}
go: a word of the go command
`
	var out strings.Builder
	s := newSummary()
	if err := s.read(strings.NewReader(strings.TrimSpace(events)), &out); err != nil {
		t.Fatal(err)
	}
	if s.close(&out) {
		t.Error("a run with a failed test passed")
	}
	for _, want := range []string{
		"FAIL p TestB (0.1s)\n    b_test.go:9: want 1, got 2\n    b_test.go:12: run again", "SKIP no device\n       p TestC and 1 more\n",
		"---- p TestD\n    d_test.go:7: run again: go test ./p -seed 5\npanic: dead\n", "ok  \tq\t1.0s\n", "go: a word of the go command\n", "\n1 passed, 1 failed, 2 skipped\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("output lacks %q:\n%s", want, out.String())
		}
	}
	if last := "2 skipped\nto run again what failed:\n  go test ./p -seed 4\n  go test ./p -seed 5\n"; !strings.HasSuffix(out.String(), last) {
		t.Errorf("output does not end with %q:\n%s", last, out.String())
	}
	if strings.Contains(out.String(), "all is well") {
		t.Error("output of a test that passed is shown")
	}
}

func TestEventsThatBreakOff(t *testing.T) {
	const events = `{"Action":"pass","Package":"p","Test":"TestA"}
{"Action":"output","Package":"p","Output":"a word\n"}
{"Action":"output","Package":"p","Test":"TestB","Output":"panic: test timed out\n"}`
	var out strings.Builder
	s := newSummary()
	if err := s.read(strings.NewReader(events), &out); err != nil {
		t.Fatal(err)
	}
	if s.close(&out) || !strings.Contains(out.String(), "---- p TestB\npanic: test timed out\n") || !strings.Contains(out.String(), "1 packages did") {
		t.Errorf("the run has passed, or hides the panic:\n%s", &out)
	}
}

func TestTheCauseComesFirst(t *testing.T) {
	cache := t.TempDir()
	t.Setenv("XDG_CACHE_HOME", cache)
	logged := strings.Repeat("time=2026-01-01T00:00:00Z level=INFO msg=serving\n", 200)
	var out strings.Builder
	s := newSummary()
	for _, text := range []string{"=== RUN   TestA\n", logged[:40], logged[40:], "    a_test.go:3: want 1\n"} {
		s.add(event{Action: "output", Package: "p", Test: "TestA", Output: text}, &out)
	}
	s.add(event{Action: "fail", Package: "p", Test: "TestA"}, &out)
	files, _ := filepath.Glob(cache + "/rfs/logs/*/log")
	if len(files) != 1 {
		t.Fatalf("log files: %q\n%s", files, &out)
	}
	want := "FAIL p TestA (0.0s)\n    a_test.go:3: want 1\nThe logs are in " + filepath.Dir(files[0]) + ": log\n"
	if kept, _ := os.ReadFile(files[0]); out.String() != want || string(kept) != logged {
		t.Errorf("got:\n%swant:\n%sThe file has %q", &out, want, kept)
	}
}
