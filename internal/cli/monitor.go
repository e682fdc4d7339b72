package cli

import (
	"fmt"
	"math"
	"os"
	"strconv"
	"time"
)

// MonitorSlack is how long the kernel may delay the wake-ups of Go's monitor thread (sysmon). After each idle period
// that thread polls every 20 us, and a process that waits for its peers is idle often. With the kernel's default
// slack of 50 us, these wake-ups cause a third to a half of the context switches of a round trip.
const MonitorSlack = time.Millisecond

// RestMonitor sets the timer slack of the monitor, which is the first thread that the runtime starts.
// It needs CAP_SYS_NICE; without it the monitor keeps the default.
func RestMonitor(slack time.Duration) error {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return err
	}
	first := math.MaxInt
	for _, t := range threads {
		if id, err := strconv.Atoi(t.Name()); err == nil && id != os.Getpid() {
			first = min(first, id)
		}
	}
	return os.WriteFile(fmt.Sprintf("/proc/%d/timerslack_ns", first), fmt.Append(nil, slack.Nanoseconds()), 0)
}
