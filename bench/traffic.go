package bench

import (
	"fmt"

	"rfs/internal/metrics"
	"rfs/transport/wire"
)

// Traffic is what a job has asked of a cluster of rfs.
type Traffic struct {
	Commands int64 `json:"raft_commands,omitempty"`
	Reads    int64 `json:"target_reads,omitempty"`
	Stored   int64 `json:"stored_bytes,omitempty"` // more raw space is used on the targets
}

// trafficOf returns the sums so far, from the metrics of this process.
func trafficOf(s system) (t Traffic) {
	if _, ours := s.(*cluster); !ours {
		return t
	}
	families, _ := metrics.Registry.Gather() // after an error it still has all that could be gathered
	for _, f := range families {
		for _, m := range f.GetMetric() {
			label := map[string]string{}
			for _, l := range m.GetLabel() {
				label[l.GetName()] = l.GetValue()
			}
			switch name := f.GetName(); {
			case name == "rfs_raft_applied_index":
				t.Commands = max(t.Commands, int64(m.GetGauge().GetValue()))
			case name == "rfs_requests_total" && label["side"] == metrics.Client && label["op"] == wire.OpRead.String():
				t.Reads += int64(m.GetCounter().GetValue())
			case name == "rfs_target_bytes" && label["kind"] == "used":
				t.Stored += int64(m.GetGauge().GetValue())
			}
		}
	}
	return t
}

func (t Traffic) since(u Traffic) Traffic {
	return Traffic{t.Commands - u.Commands, t.Reads - u.Reads, t.Stored - u.Stored}
}

func (t Traffic) counts() string {
	if t == (Traffic{}) {
		return ""
	}
	return fmt.Sprintf("  %d Raft commands, %d reads of targets, %.0f MB stored", t.Commands, t.Reads, float64(t.Stored)/1e6)
}
