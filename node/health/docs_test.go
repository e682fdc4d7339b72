package health

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The manual lists the name of each problem.
func TestManualNamesAllProblems(t *testing.T) {
	manual, err := os.ReadFile("../../docs/admin/monitoring.md")
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`"([a-z]+_[a-z_]+)"`).FindAllStringSubmatch(string(text), -1) {
			names[m[1]] = true
		}
	}
	if len(names) < 15 {
		t.Errorf("only %d names were found", len(names))
	}
	for n := range names {
		if !strings.Contains(string(manual), "`"+n+"`") {
			t.Errorf("the manual does not explain the problem %s", n)
		}
	}
}
