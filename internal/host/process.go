package host

import (
	"fmt"
	"os"
	"strings"
)

// ProcessName returns HOST:PID for this process. A client's session has that name by default.
func ProcessName() string {
	name, _ := os.Hostname()
	return fmt.Sprintf("%s:%d", name, os.Getpid())
}

// SplitProcess undoes ProcessName. A name of another form is all host, and has no pid.
func SplitProcess(name string) (host, pid string) {
	if i := strings.LastIndexByte(name, ':'); i > 0 {
		return name[:i], name[i+1:]
	}
	return name, ""
}

// Of returns the host in the name of a process.
func Of(process string) string {
	host, _ := SplitProcess(process)
	return host
}
