// Package lag finds the links and disks that work, but too slowly. Its decisions use no clock and no goroutine.
//
//	a client                 the metadata leader
//	Samples --Compare--> Reports --> Board --> Findings --> rfs status
//	                                              |
//	                                              +--> the leader measures the part itself (keeper.Laggards)
//
// Reports and Findings travel as JSON.
package lag

import (
	"cmp"
	"slices"
	"time"

	"rfs"
)

const (
	// Round is the interval at which a client compares its targets.
	Round = 2 * time.Second
	// MissEvery is the interval at which a client tries the nodes that were silent, and have gone down.
	MissEvery = 5 * Round
	// A part lags if it takes Factor times as long as its peers, and at least LeastWait.
	Factor    = 10
	LeastWait = 250 * time.Millisecond
	// longWait is reported even if the peers take as long.
	longWait = 5 * time.Second
	// maxReports bounds the reports about one kind of request in a round.
	maxReports = 64
)

// A Sample is how long a client last waited for one kind of request to a target, or is still waiting.
type Sample struct {
	Target rfs.TargetID
	Node   rfs.NodeID
	Wait   time.Duration
	Age    int64 // in rounds
}

func (s Sample) isLong() bool { return s.Age == 0 && s.Wait >= LeastWait }

// A Report says that a client waits for a target.
type Report struct {
	Target rfs.TargetID  `json:"target"`
	Wait   time.Duration `json:"wait_ns"`
	Usual  time.Duration `json:"usual_ns"` // the same for other targets; 0 if the client has used none

	Missed bool   `json:"missed,omitempty"` // instead: the target is down, and the client still gets no connection to its node
	Rail   string `json:"rail,omitempty"`   // instead: the client avoids this rail to the target's node
	Server string `json:"server,omitempty"` // the name of a storage node that reports in place of a client; without Usual it is cut off
}

func (r *Report) standsOut() bool { return r.Wait >= Factor*r.Usual }

// Compare returns the reports for the samples of one kind of request. It reorders the samples.
func Compare(all []Sample) (out []Report) {
	if !slices.ContainsFunc(all, Sample.isLong) {
		return nil
	}
	usuals := map[rfs.NodeID]time.Duration{}
	slices.SortStableFunc(all, func(a, b Sample) int { return cmp.Or(cmp.Compare(a.Age, b.Age), cmp.Compare(b.Wait, a.Wait)) })
	for _, s := range all[:min(len(all), maxReports)] {
		if !s.isLong() {
			break
		}
		usual, known := usuals[s.Node]
		if !known {
			usual = median(all, func(p *Sample) bool { return p.Node != s.Node })
			usuals[s.Node] = usual
		}
		if usual == 0 { // a cluster may have only one node
			usual = median(all, func(p *Sample) bool { return p.Target != s.Target })
		}
		if r := (Report{Target: s.Target, Wait: s.Wait, Usual: usual}); usual > 0 && r.standsOut() || s.Wait >= longWait {
			out = append(out, r)
		}
	}
	return out
}

// median returns the wait for the peers that were used last, at least two if there are. Those may be old, because a
// target that hangs soon stops all requests to the others.
func median(byAge []Sample, isPeer func(*Sample) bool) time.Duration {
	var waits []time.Duration
	for i := range byAge {
		if len(waits) >= 2 && byAge[i].Age > byAge[i-1].Age {
			break
		}
		if isPeer(&byAge[i]) {
			waits = append(waits, byAge[i].Wait)
		}
	}
	if slices.Sort(waits); len(waits) == 0 {
		return 0
	}
	return waits[len(waits)/2]
}
