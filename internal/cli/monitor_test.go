package cli

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"
)

// The monitor of a command sleeps longer than it asks for.
func TestMonitorRests(t *testing.T) {
	Execute(t.Context(), &cobra.Command{Run: func(*cobra.Command, []string) {}})
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	for _, th := range threads {
		if b, err := os.ReadFile("/proc/" + th.Name() + "/timerslack_ns"); err == nil && strings.TrimSpace(string(b)) == strconv.Itoa(int(MonitorSlack)) {
			return
		}
	}
	if err := RestMonitor(MonitorSlack); errors.Is(err, syscall.EPERM) {
		t.Skip("needs CAP_SYS_NICE: ", err)
	}
	t.Errorf("none of %d threads has a slack of %v", len(threads), MonitorSlack)
}
