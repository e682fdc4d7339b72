package mounttest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// reportHang shows, 5 s before the tests time out, what the serving process does and where threads wait in the kernel.
// The panic of the timeout shows neither.
func (s *Server) reportHang(t testing.TB) {
	test, ok := t.(*testing.T)
	if !ok {
		return
	}
	if deadline, ok := test.Deadline(); ok {
		time.AfterFunc(time.Until(deadline)-5*time.Second, func() {
			printKernelStacks(os.Getpid())
			printKernelStacks(s.Pid())
			_ = s.cmd.Process.Signal(syscall.SIGQUIT) // fails if the process has ended
		})
	}
}

// printKernelStacks leaves out idle threads. Only root can read the stacks.
func printKernelStacks(pid int) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stack", pid))
	for _, path := range threads {
		if stack, _ := os.ReadFile(path); len(stack) > 0 && !strings.Contains(string(stack), "futex") {
			fmt.Fprintf(os.Stderr, "%s:\n%s", path, stack)
		}
	}
}
