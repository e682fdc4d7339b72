package metrics

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// The alerts and the manual name only metrics that exist.
func TestAlertsNameMetrics(t *testing.T) {
	name, known := regexp.MustCompile(`\brfs_[a-z_]+`), map[string]bool{}
	reference, err := os.ReadFile("../../docs/reference/metrics.md") // generated from the sources
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range name.FindAllString(string(reference), -1) {
		known[n] = true
	}
	for _, file := range []string{"../../examples/prometheus/rfs.rules.yml", "../../docs/operations.md"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		used := name.FindAllString(string(text), -1)
		if len(used) == 0 {
			t.Errorf("%s names no metric", file)
		}
		for _, n := range used {
			if !known[n] && !known[strings.TrimSuffix(strings.TrimSuffix(n, "_count"), "_bucket")] {
				t.Errorf("%s: there is no metric %s", file, n)
			}
		}
	}
}

// The alerts fire when they should, by the tests beside them.
func TestAlertsFire(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is missing: it comes with Prometheus")
	}
	cmd := exec.CommandContext(t.Context(), promtool, "test", "rules", "rfs.rules.test.yml")
	cmd.Dir = "../../examples/prometheus"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
