package bench

import (
	"fmt"

	"rfs/bench/internal/harness"
)

// Traffic counts the work that a job has caused in an rfs cluster.
type Traffic struct {
	Commands int64 `json:"raft_commands,omitempty"`
	Reads    int64 `json:"target_reads,omitempty"`
	Stored   int64 `json:"stored_bytes,omitempty"` // increase in raw space used on the targets
}

// trafficSince returns the traffic of a file system since it had the given counts.
func trafficSince(s harness.System, before harness.Counts) Traffic {
	n := harness.CountsOf(s).Since(before)
	return Traffic{n.Commands, n.Reads, n.Stored}
}

func (t Traffic) counts() string {
	if t == (Traffic{}) {
		return ""
	}
	return fmt.Sprintf("  %d Raft commands, %d reads of targets, %.0f MB stored", t.Commands, t.Reads, float64(t.Stored)/1e6)
}
