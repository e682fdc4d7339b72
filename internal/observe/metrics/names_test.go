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
	reference, err := os.ReadFile("../../../docs/reference/metrics.md") // generated from the sources
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range name.FindAllString(string(reference), -1) {
		known[n] = true
	}
	for _, file := range []string{"../../../examples/prometheus/rfs.rules.yml", "../../../docs/admin/monitoring.md"} {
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

// Each alert has a test in which it fires, and one in which it does not.
func TestEachAlertHasTests(t *testing.T) {
	rules, err1 := os.ReadFile("../../../examples/prometheus/rfs.rules.yml")
	tests, err2 := os.ReadFile("../../../examples/prometheus/rfs.rules.test.yml")
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(string(rules), -1)
	if err1 != nil || err2 != nil || len(alerts) == 0 {
		t.Fatal(len(alerts), err1, err2)
	}
	for _, a := range alerts {
		for what, rest := range map[string]string{"fires": `\s+exp_alerts:\s+- `, "is silent": `}`} {
			if !regexp.MustCompile("alertname: " + a[1] + rest).Match(tests) {
				t.Errorf("rfs.rules.test.yml has no test in which %s %s", a[1], what)
			}
		}
	}
}

// The alerts fire when they should, by the tests beside them.
func TestAlertsFire(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is missing: scripts/deps.sh test installs it with Prometheus")
	}
	cmd := exec.CommandContext(t.Context(), promtool, "test", "rules", "rfs.rules.test.yml")
	cmd.Dir = "../../../examples/prometheus"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
