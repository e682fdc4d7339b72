package lag

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"rfs"
)

const (
	// lasts is how long a report counts. One quick answer between slow ones thus ends no finding.
	lasts = 5 * Round / 2
	// Several is how many hosts are unlikely to be sick together.
	Several = 3
	// SetAside begins the reason why a target is down, if it is too slow.
	SetAside = "it is set aside"
)

// A Board has the recent reports of all hosts. The zero value is ready.
type Board struct {
	notes map[ends]note
}

type ends struct {
	host   string
	target rfs.TargetID
	subject
}

// A subject is what one Finding is about.
type subject struct {
	node          rfs.NodeID // zero if the target does not stand out
	rail, servers bool
}

type note struct {
	Report
	first, last time.Time
}

// A Finding says that hosts wait for some targets of a node. Without a node, they wait for all servers alike.
type Finding struct {
	Node    rfs.NodeID     `json:"node"`
	Targets []rfs.TargetID `json:"targets"`
	Hosts   []string       `json:"hosts"`
	Wait    time.Duration  `json:"wait_ns"`  // the longest
	Usual   time.Duration  `json:"usual_ns"` // as in its Report
	Lasted  time.Duration  `json:"lasted_ns"`
	Rail    string         `json:"rail,omitempty"`    // as in one of its Reports
	Servers bool           `json:"servers,omitempty"` // the hosts are storage nodes

	// The leader adds these.
	Busy bool   `json:"busy,omitempty"` // the load explains the waits
	Why  string `json:"why,omitempty"`  // what its own measurement has found
}

// HoldsUpClients reports whether clients wait for one node, and have no way around it.
func (f *Finding) HoldsUpClients() bool { return !f.Node.IsZero() && f.Rail == "" && !f.Servers }

// Add notes a host's report about a target of a node.
func (b *Board) Add(host string, node rfs.NodeID, r Report, now time.Time) {
	if b.notes == nil {
		b.notes = map[ends]note{}
	}
	if !r.standsOut() {
		node = rfs.NodeID{}
	}
	at := ends{host, r.Target, subject{node, r.Rail != "", r.Server != ""}}
	x := b.notes[at]
	if now.Sub(x.last) > lasts {
		x.first = now
	}
	b.notes[at] = note{r, x.first, now}
}

// Stalled returns how many hosts have reported a long wait for a node since a time. counts is as in Findings.
func (b *Board) Stalled(node rfs.NodeID, since time.Time, counts func(rfs.TargetID) bool) int {
	hosts := map[string]bool{}
	for at, x := range b.notes {
		if at.subject == (subject{node: node}) && x.Wait >= longWait && x.last.After(since) && counts(at.target) {
			hosts[at.host] = true
		}
	}
	return len(hosts)
}

// Findings sums up the reports that have been repeated for some time, by node. It leaves out the targets for which
// counts returns false. The longest wait comes first.
func (b *Board) Findings(lasted time.Duration, now time.Time, counts func(rfs.TargetID) bool) []Finding {
	maps.DeleteFunc(b.notes, func(_ ends, x note) bool { return now.Sub(x.last) > lasts })
	of := map[subject]*Finding{}
	for at, x := range b.notes {
		if x.last.Sub(x.first) < lasted || !counts(at.target) {
			continue
		}
		f := cmp.Or(of[at.subject], &Finding{Node: at.node, Servers: at.servers})
		f.Rail = max(f.Rail, x.Rail)
		f.Targets, f.Hosts, f.Lasted = append(f.Targets, at.target), append(f.Hosts, at.host), max(f.Lasted, now.Sub(x.first))
		if of[at.subject] = f; x.Wait > f.Wait {
			f.Wait, f.Usual = x.Wait, x.Usual
		}
	}
	out := make([]Finding, 0, len(of))
	for _, f := range of {
		slices.Sort(f.Hosts)
		slices.SortFunc(f.Targets, func(a, b rfs.TargetID) int { return bytes.Compare(a[:], b[:]) })
		f.Hosts, f.Targets = slices.Compact(f.Hosts), slices.Compact(f.Targets)
		out = append(out, *f)
	}
	slices.SortFunc(out, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(b.Wait, a.Wait), bytes.Compare(a.Node[:], b.Node[:]))
	})
	return out
}
