package swarm

import (
	"cmp"
	"slices"
	"time"
)

const (
	// Grace is the extra time that slow nodes get, on top of 1.5 times the median node's time.
	Grace = 5 * time.Second
	// A round ends after stallTime in which no node has made progress or waited for the cluster.
	stallTime = 3 * Silence
)

// A Judge hears the statuses of all members in one round. It decides when the round is over, and which nodes are at
// fault. It has no clock and no lock.
type Judge struct {
	leader       int
	began, moved time.Time
	nodes        []heard
}

// heard is what a judge knows of a node.
type heard struct {
	Status
	at   time.Time     // when the last status arrived
	took time.Duration // from the start of the round until the node was done
	lost string        // why no more statuses come
}

// NewJudge returns the judge of a round that begins now.
func NewJudge(now time.Time, nodes, leader int) *Judge {
	return &Judge{leader: leader, began: now, moved: now, nodes: slices.Repeat([]heard{{at: now}}, nodes)}
}

// Hear notes the status of a node.
func (j *Judge) Hear(now time.Time, node int, s Status) {
	n := &j.nodes[node]
	if s.Busy || s.Cached != n.Cached {
		j.moved = now
	}
	if s.Done && !n.Done {
		n.took = now.Sub(j.began)
	}
	n.Status, n.at = s, now
}

// Lose notes that a node has dropped out. Only the first reason is kept.
func (j *Judge) Lose(node int, why string) { j.nodes[node].lost = cmp.Or(j.nodes[node].lost, why) }

func (n *heard) isGone(now time.Time) bool { return n.lost != "" || now.Sub(n.at) > Silence }

// Plan returns the summary of the plan, or nil if the leader has none yet.
func (j *Judge) Plan() *Summary { return j.nodes[j.leader].Plan }

// Over reports whether the round is over. If again is true, the leader is gone and the other nodes need a new round.
func (j *Judge) Over(now time.Time) (over, again bool) {
	// How long each finished node took, except for nodes that already had most of the bytes.
	var times []time.Duration
	pending, failed := 0, 0
	for i := range j.nodes {
		switch n := &j.nodes[i]; {
		case n.Done && n.Found <= n.Cached/2:
			times = append(times, n.took)
		case n.Done || n.isGone(now):
		case n.Err != "":
			failed++
		default:
			pending++
		}
	}
	slices.Sort(times)
	median := (len(times) + pending - 1) / 2
	switch leader := &j.nodes[j.leader]; {
	case leader.Err != "" && leader.Plan == nil:
		return true, false
	case leader.isGone(now): // the loss of the leader may be why nodes have failed
		return true, pending+failed > 0
	case pending == 0:
		return true, false
	case median < len(times):
		return now.Sub(j.began) > times[median]*3/2+Grace, false
	}
	return now.Sub(j.moved) > stallTime, false
}

// A Verdict is the outcome of a round for one node.
type Verdict struct {
	Status
	Gone    bool            // it has stopped answering, or Err says why it has left
	Accused map[Fault][]int // the nodes that have complained about this one
}

// Verdicts returns a verdict for each node. A single complaint may be the fault of the node that complains, so it
// counts only if it is about wrong bytes, or if there are just two nodes.
func (j *Judge) Verdicts(now time.Time) []Verdict {
	all := make([]Verdict, len(j.nodes))
	for i := range j.nodes {
		n := &j.nodes[i]
		all[i] = Verdict{Status: n.Status, Gone: n.isGone(now), Accused: map[Fault][]int{}}
		if n.lost != "" && !n.Done {
			all[i].Err = n.lost
		}
	}
	for i := range j.nodes {
		for _, c := range j.nodes[i].Complaints {
			if c.Node >= 0 && c.Node < len(all) {
				all[c.Node].Accused[c.Fault] = append(all[c.Node].Accused[c.Fault], i)
			}
		}
	}
	for _, v := range all {
		for fault, by := range v.Accused {
			if fault != Lies && len(by) < min(2, len(all)-1) {
				delete(v.Accused, fault)
			}
		}
	}
	return all
}
