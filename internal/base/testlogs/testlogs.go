// Package testlogs moves the daemons' logs of a failed test into files, so that they do not bury the cause of the
// failure. The script keep.sh does the work, since the tests that are shell scripts need it, too.
package testlogs

import (
	_ "embed"
	"fmt"
	"os/exec"
	"strings"
)

//go:embed keep.sh
var script string

// Keep copies log files to ~/.cache/rfs/logs. It returns a line that names the copies, and their last warnings.
func Keep(test string, files ...string) string { return keep(test, "", files) }

// KeepText is like Keep for a log that is in no file.
func KeepText(test, log string) string { return keep(test, log, nil) }

func keep(test, input string, files []string) string {
	cmd := exec.Command("bash", append([]string{"-c", script, "keep.sh", test}, files...)...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Sprintf("The logs could not be kept: %v: %s%s", err, out, input)
	}
	return string(out)
}
