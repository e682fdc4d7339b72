package version

import (
	"os/exec"
	"regexp"
	"testing"
)

func TestABuildWithoutTheMakefileHasANumber(t *testing.T) {
	if v := Get().Version; !regexp.MustCompile(`^\d+\.\d+(\.\d+)?(-dev)?$`).MatchString(v) {
		t.Errorf("version %q: want a number like 0.4 or 0.4-dev", v)
	}
}

func TestVersionsOfPackages(t *testing.T) {
	for version, want := range map[string]string{
		"0.4":           `0\.4`,
		"v1.2.3-site":   `1\.2\.3\+site`,
		"0.4-dev":       `0\.4~dev\.\d{14}(\.\w+)?`,
		"0.4-dev-dirty": `0\.4~dev\.\d{14}(\.\w+)?\+dirty`,
		"site":          `\d+\.\d+.*\+site`,
	} {
		got, err := exec.Command("../../scripts/version.sh", "package", version).CombinedOutput()
		if err != nil || !regexp.MustCompile("^"+want+"\n$").Match(got) {
			t.Errorf("%s: %v, got %q, want %s", version, err, got, want)
		}
	}
}
