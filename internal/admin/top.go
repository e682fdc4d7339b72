package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"rfs/internal/cli"
	"rfs/internal/overview"
	"rfs/node"
	"rfs/node/health"
)

// AskTop asks for what `rfs top` shows. With an error it returns the parts that it got.
func AskTop(ctx context.Context, c *node.Cluster) (overview.Overview, error) {
	return overview.Ask(ctx, c.Meta, &health.Picture{Now: time.Now()})
}

// A TopOrder is the column by which `rfs top` sorts the jobs.
type TopOrder string

// TopOrders has all orders, the default first.
var TopOrders = []TopOrder{"load", "requests", "read", "written"}

func (by TopOrder) of(j overview.Job) float64 {
	return [...]float64{j.Load, j.Calls, j.Read, j.Written}[slices.Index(TopOrders, by)]
}

const (
	topProblems = 3  // that stand above the jobs
	topName     = 16 // characters of a job's name
)

// ShowOverview prints the screen of `rfs top`. The history and the targets fit a width.
func ShowOverview(w io.Writer, o *overview.Overview, by TopOrder, width int) {
	sum := o.Totals()
	fmt.Fprintf(w, "%s  %d targets, %d down  %s of %s  %d clients  %d files and directories\n",
		o.Time.Format(time.TimeOnly), sum.Targets, sum.Down, cli.Bytes(sum.Used), cli.Bytes(sum.Capacity), o.Clients, o.Inodes)
	if len(o.Problems) == 0 {
		fmt.Fprintln(w, "health: ok")
	}
	for _, p := range o.Problems[:min(len(o.Problems), topProblems)] {
		fmt.Fprintf(w, "%s: %s\n", p.Severity, cli.Name(p.Text))
	}
	if more := len(o.Problems) - topProblems; more > 0 {
		fmt.Fprintf(w, "%d more problems: `rfs status` has all, with their remedies\n", more)
	}
	for _, line := range overview.Moves(o.Rebuild, o.Balance) {
		fmt.Fprintln(w, line)
	}
	fmt.Fprintln(w)
	for _, s := range o.Series() {
		fmt.Fprintf(w, "%-12s %11s  %s\n", s.Name, s.Last(), sparkline(s, width-26))
	}
	fmt.Fprintln(w)
	jobs := slices.Clone(o.Jobs)
	slices.SortStableFunc(jobs, func(a, b overview.Job) int { return cmp.Compare(by.of(b), by.of(a)) })
	for i := range jobs {
		if name := jobs[i].Name; len(name) > topName { // the end of a name tells similar jobs apart
			jobs[i].Name = name[:topName/2-1] + ".." + name[len(name)-topName/2+1:]
		}
	}
	showJobs(w, jobs, true)
	fmt.Fprintln(w)
	showTargetMap(w, o.Nodes, width)
}

var bars = []rune("▁▂▃▄▅▆▇█")

// bar returns the character for a part from 0 to 1.
func bar(part float64) rune { return bars[min(int(part*float64(len(bars))), len(bars)-1)] }

// sparkline draws the newest values of a series, a character for each.
func sparkline(s overview.Series, width int) string {
	s.Values = s.Values[len(s.Values)-min(len(s.Values), max(width, 0)):]
	var line []rune
	peak := cmp.Or(s.Peak(), 1)
	for _, v := range s.Values {
		line = append(line, bar(v/peak))
	}
	return string(line)
}

// showTargetMap prints each node with a character for each target.
func showTargetMap(w io.Writer, nodes []overview.Node, width int) {
	var cells []string
	names, targets := 0, 0
	for _, n := range nodes {
		names, targets = max(names, len(n.Name)), max(targets, len(n.Targets))
	}
	for _, n := range nodes {
		var marks []rune
		for _, t := range n.Targets {
			mark := map[string]rune{"down": 'X', "syncing": 's', "draining": 'd'}[t.Condition()]
			marks = append(marks, cmp.Or(mark, bar(float64(t.Used)/float64(max(t.Capacity, 1)))))
		}
		cells = append(cells, fmt.Sprintf("%-*s %-*s", names, cli.Name(n.Name), targets, string(marks)))
	}
	fmt.Fprintln(w, "targets: ▁ empty, █ full, X down, s syncing, d draining")
	for row := range slices.Chunk(cells, max(width/(names+targets+3), 1)) {
		fmt.Fprintln(w, strings.TrimRight(strings.Join(row, "  "), " "))
	}
}
