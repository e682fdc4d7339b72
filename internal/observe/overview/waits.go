package overview

import (
	"fmt"
	"time"

	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
)

// A Wait says whose requests have waited in the servers' queues in the last seconds, and who was served meanwhile.
type Wait struct {
	At     string        `json:"at"` // "metadata" or "targets"
	Who    Party         `json:"who"`
	Behind Party         `json:"behind"`
	Rate   float64       `json:"waits_per_second"`
	Mean   time.Duration `json:"mean_ns"`
	Load   float64       `json:"load"` // requests in the queues
}

// A Party is a user's job. Servers and the clients of earlier releases name neither.
type Party struct {
	UID  *uint32 `json:"uid"`
	User string  `json:"user"` // as in Job; empty without a UID
	Job  string  `json:"job"`  // "#" and a hash if the job has reported no activity
}

func (p Party) String() string {
	switch {
	case p.User == "" && p.Job == "":
		return "unnamed"
	case p.User == "" || p.Job == "":
		return p.User + p.Job
	}
	return p.User + "/" + p.Job
}

// Cause names who was served during the wait.
func (w Wait) Cause() string {
	if w.Who.User == w.Behind.User && w.Who.Job == w.Behind.Job {
		return "itself"
	}
	return w.Behind.String()
}

// MeanText formats the mean wait.
func (w Wait) MeanText() string { return fmt.Sprintf("%.1f ms", w.Mean.Seconds()*1000) }

const (
	// maxWaits bounds the waits at the replicas, and those at the targets.
	maxWaits = 8
	// Shorter or rarer waits are not worth a line.
	leastWait, leastWaitRate = 100 * time.Microsecond, 0.1
)

// addWaits takes the waits from the status of the replicas. Requests carry only a hash of their job's name, so the
// names come from the loads.
func (o *Overview) addWaits(loads []attr.JobLoad) {
	jobs := map[uint32]string{}
	for _, x := range loads {
		jobs[fair.Job(x.Job)] = x.Job
	}
	var metadata, targets []fair.Wait
	for _, r := range o.Replicas {
		metadata = append(metadata, fair.ParseReport(r.Waits)...)
		targets = append(targets, fair.ParseReport(r.TargetWaits)...)
	}
	o.Waits = append(append(o.Waits, waitsAt("metadata", metadata, jobs)...), waitsAt("targets", targets, jobs)...)
}

func waitsAt(at string, all []fair.Wait, jobs map[uint32]string) (out []Wait) {
	for _, w := range fair.Sum(all) {
		if w.Mean() >= leastWait && w.Rate >= leastWaitRate && len(out) < maxWaits {
			out = append(out, Wait{at, partyOf(w.Key, jobs), partyOf(w.Behind, jobs), w.Rate, w.Mean(), w.Load})
		}
	}
	return out
}

func partyOf(k fair.Key, jobs map[uint32]string) (p Party) {
	if uid, known := k.UID(); known {
		p.UID = &uid
	}
	if p.Job = jobs[k.Job]; p.Job == "" && k.Job != 0 {
		p.Job = fmt.Sprintf("#%08x", k.Job)
	}
	return p
}

// parties returns both parties of each wait.
func (o *Overview) parties() (all []*Party) {
	for i := range o.Waits {
		all = append(all, &o.Waits[i].Who, &o.Waits[i].Behind)
	}
	return all
}
