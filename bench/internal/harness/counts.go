package harness

import (
	"rfs/internal/observe/metrics"
	"rfs/transport/wire"
)

// Counts are the requests and bytes that a load has caused in an rfs cluster. Unlike times, they hardly depend on the
// machine.
type Counts struct {
	Requests int64 `json:"fuse_requests"` // to the present mounts
	Calls    int64 `json:"service_calls"` // to the metadata service, with a few heartbeats a second
	Commands int64 `json:"raft_commands"`
	Reads    int64 `json:"target_reads"`
	Writes   int64 `json:"target_writes"`
	Fetched  int64 `json:"fetched_bytes"` // by these reads
	Written  int64 `json:"written_bytes"` // by the targets, with parity
	Stored   int64 `json:"stored_bytes"`  // raw space that is used on the targets
	Compared int64 `json:"-"`             // stripes that returning targets have compared with their peers
	// ClientReads are the answered Reads of clients, without those by which targets catch up with each other.
	ClientReads int64 `json:"-"`
}

// CountsOf returns the sums so far, which are zero for other file systems than rfs. Most come from the metrics of this
// process, so only one Cluster may run at a time.
func CountsOf(s System) (n Counts) {
	if _, ours := s.(*Cluster); !ours {
		return n
	}
	n = OwnCounts()
	for _, calls := range RequestsOf(s) {
		n.Requests += calls
	}
	return n
}

// OwnCounts returns the sums that the metrics of this process have.
func OwnCounts() (n Counts) {
	families, _ := metrics.Registry.Gather() // returns partial results after an error
	for _, f := range families {
		for _, m := range f.GetMetric() {
			label := map[string]string{}
			for _, l := range m.GetLabel() {
				label[l.GetName()] = l.GetValue()
			}
			value := m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			n.add(f.GetName(), label, int64(value))
		}
	}
	return n
}

func (n *Counts) add(metric string, label map[string]string, value int64) {
	sent := func(op wire.Op) bool { return label["side"] == metrics.Client && label["op"] == op.String() }
	switch {
	case metric == "rfs_raft_applied_index":
		n.Commands = max(n.Commands, value)
	case metric == "rfs_requests_total" && sent(wire.OpMeta):
		n.Calls += value
	case metric == "rfs_requests_total" && sent(wire.OpRead):
		n.Reads += value
	case metric == "rfs_requests_total" && sent(wire.OpPrepare):
		n.Writes += value
	case metric == "rfs_request_bytes_total" && sent(wire.OpRead):
		n.Fetched += value
	case metric == "rfs_target_io_bytes_total" && label["direction"] == "write":
		n.Written += value
	case metric == "rfs_target_bytes" && label["kind"] == "used":
		n.Stored += value
	case metric == "rfs_resync_stripes_total":
		n.Compared += value
	case metric == "rfs_client_target_seconds" && label["op"] == wire.OpRead.String():
		n.ClientReads += value
	}
}

// Since returns the increase from the earlier counts m to n.
func (n Counts) Since(m Counts) Counts {
	return Counts{
		n.Requests - m.Requests, n.Calls - m.Calls, n.Commands - m.Commands, n.Reads - m.Reads, n.Writes - m.Writes,
		n.Fetched - m.Fetched, n.Written - m.Written, n.Stored - m.Stored, n.Compared - m.Compared,
		n.ClientReads - m.ClientReads,
	}
}

// RequestsOf returns the FUSE requests to the present mounts of rfs, by operation.
func RequestsOf(s System) map[string]int64 {
	calls := map[string]int64{}
	if c, ours := s.(*Cluster); ours {
		for _, m := range c.clients {
			for _, n := range m.srv.Usage() {
				calls[n.Op] += int64(n.Calls)
			}
		}
	}
	return calls
}
