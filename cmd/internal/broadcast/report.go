package broadcast

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"rfs/internal/cli"
	"rfs/internal/mountapi/swarm"
)

// A Report says what a broadcast has done.
type Report struct {
	Files       int       `json:"files"`
	Bytes       int64     `json:"bytes"`
	Nodes       int       `json:"nodes"`
	Complete    int       `json:"complete_nodes"` // nodes that have cached all readable data
	FromTargets int64     `json:"bytes_from_targets"`
	LeftOut     int64     `json:"left_out_bytes"`   // bytes that could not be read into a cache
	Unreadable  int       `json:"unreadable_paths"` // paths that the user may not read; excluded from the other counts
	Seconds     float64   `json:"seconds"`
	Named       []Named   `json:"named"`
	Skipped     []Skipped `json:"skipped"`

	skipped, unreadable string // an example of each, for Err
}

// Named describes a node that had a problem.
type Named struct {
	Node    string `json:"node"`
	Problem string `json:"problem"`
	Cached  int64  `json:"cached_bytes"`
}

// Skipped is a path that the broadcast has left out.
type Skipped struct {
	Path     string `json:"path"` // on the leading node
	Reason   string `json:"reason"`
	Harmless bool   `json:"harmless"` // not a failure, such as a link to another file system
}

// add records the results of a round. If again is true, it returns the nodes for the next round.
func (r *Report) add(nodes []string, verdicts []swarm.Verdict, plan *swarm.Summary, again bool) (next []string) {
	if plan != nil {
		r.Files, r.Bytes, r.Unreadable, r.unreadable = plan.Files, plan.Bytes, plan.Unreadable, plan.Example
	}
	for i, v := range verdicts {
		r.FromTargets, r.skipped = r.FromTargets+v.Read, cmp.Or(r.skipped, v.Skipped)
		if again && !v.Gone {
			next = append(next, nodes[i])
			continue
		}
		if v.Done {
			r.Complete, r.LeftOut = r.Complete+1, max(r.LeftOut, r.Bytes-v.Cached)
		}
		if problem := problemOf(v, nodes); problem != "" {
			r.Named = append(r.Named, Named{nodes[i], problem, v.Cached})
		}
	}
	return next
}

// problemOf returns what is wrong with a node, or "".
func problemOf(v swarm.Verdict, nodes []string) string {
	var all []string
	switch {
	case v.Err != "":
		all = append(all, v.Err)
	case !v.Done && v.Gone:
		all = append(all, "it has stopped answering")
	case !v.Done:
		all = append(all, "it has not finished in time")
	}
	for _, x := range []struct {
		fault swarm.Fault
		text  string
	}{{swarm.Lies, "it has sent wrong bytes to "}, {swarm.Slow, "it was slow to send to "}, {swarm.Silent, "it has not answered "}} {
		if by := v.Accused[x.fault]; len(by) > 0 && (x.fault == swarm.Lies || v.Err == "" && !v.Gone) {
			all = append(all, x.text+some(nodes, by))
		}
	}
	return strings.Join(all, "; ")
}

// some returns the names of up to three nodes, and the number of the others.
func some(nodes []string, which []int) string {
	var names []string
	for _, i := range which[:min(len(which), 3)] {
		names = append(names, nodes[i])
	}
	if len(which) > len(names) {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), len(which)-len(names))
	}
	return strings.Join(names, ", ")
}

// Show prints the report.
func (r *Report) Show(w io.Writer) {
	took := time.Duration(r.Seconds * float64(time.Second)).Round(10 * time.Millisecond)
	fmt.Fprintf(w, "%s, %s on %d of %s in %v; the targets have sent %s\n",
		cli.Count(r.Files, "file"), cli.Bytes(r.Bytes-r.LeftOut), r.Complete, cli.Count(r.Nodes, "node"), took, cli.Bytes(r.FromTargets))
	for _, n := range r.Named {
		fmt.Fprintf(w, "%s has %s: %s\n", cli.Name(n.Node), cli.Bytes(n.Cached), cli.Name(n.Problem))
	}
	for _, s := range r.Skipped {
		fmt.Fprintf(w, "left out %s: %s\n", cli.Name(s.Path), cli.Name(s.Reason))
	}
}

// Err says what is missing, or returns nil.
func (r *Report) Err() error {
	var all []error
	if r.Unreadable > 0 {
		all = append(all, fmt.Errorf("%s left out that you may not read, the first is %s", cli.Count(r.Unreadable, "path"), cli.Name(r.unreadable)))
	}
	if r.LeftOut > 0 {
		all = append(all, fmt.Errorf("%s left out, such as %s", cli.Bytes(r.LeftOut), r.skipped))
	}
	if i := slices.IndexFunc(r.Skipped, func(s Skipped) bool { return !s.Harmless || r.Files == 0 }); i >= 0 && all == nil {
		s := r.Skipped[i]
		all = append(all, fmt.Errorf("%s left out, such as %s: %s", cli.Count(len(r.Skipped), "path"), cli.Name(s.Path), cli.Name(s.Reason)))
	}
	if n := r.Nodes - r.Complete; n > 0 {
		all = append(all, fmt.Errorf("%s will read the rest from the targets", cli.Count(n, "node")))
	}
	return errors.Join(all...)
}
