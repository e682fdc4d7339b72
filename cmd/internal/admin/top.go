package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"rfs/internal/cli"
	"rfs/internal/observe/overview"
	"rfs/node"
	"rfs/node/health"
)

// AskTop fetches the data for `rfs top`. On error it still returns a partial result.
func AskTop(ctx context.Context, c *node.Cluster, w *overview.Watch) (overview.Overview, error) {
	return w.Ask(ctx, c.Meta, &health.Picture{Now: time.Now()})
}

// A TopOrder is the column by which `rfs top` sorts users and jobs.
type TopOrder string

// TopOrders has all orders, the default first.
var TopOrders = []TopOrder{"load", "requests", "read", "written"}

func (by TopOrder) of(j overview.Rates) float64 {
	return [...]float64{j.Load, j.Calls, j.Read, j.Written}[slices.Index(TopOrders, by)]
}

const (
	topProblems = 3   // how many problems are shown above the jobs
	topName     = 16  // maximum displayed length of a user or job name
	topWide     = 110 // minimum screen width for the clients column
)

// ShowOverview prints the screen of `rfs top`. It fits the history and the targets into width columns.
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
		fmt.Fprintf(w, "%-12s %11s  %s\n", s.Name, s.Format(s.Now), sparkline(s, width-26))
	}
	fmt.Fprintln(w)
	showUsers(w, overview.ByUser(o.Jobs, by.of), width)
	fmt.Fprintln(w)
	showWaits(w, o.Waits)
	showTargetMap(w, o.Nodes, width)
}

// showUsers prints the table of users. On a narrow screen it hides the clients column, so that each user's most
// frequent request still fits into 80 columns.
func showUsers(w io.Writer, lines []overview.Line, width int) {
	if len(lines) == 0 {
		fmt.Fprintln(w, "no program uses a mount now")
		return
	}
	t := cli.Table(w, "user", "job", "clients", "load", "requests/s", "read/s", "written/s", "most requests")
	t.SetColumnConfigs([]table.ColumnConfig{{Name: "clients", Hidden: width < topWide}})
	for _, l := range lines {
		user, job, clients := shortName(l.User), cmp.Or(shortName(l.Name), "-"), "-"
		if l.Jobs == 0 {
			user = ""
		} else if l.Jobs > 1 {
			job = fmt.Sprintf("(%d jobs)", l.Jobs)
		}
		if l.Clients > 0 {
			clients = strconv.Itoa(l.Clients)
		}
		t.AppendRow([]any{user, job, clients, fmt.Sprintf("%.1f", l.Load), fmt.Sprintf("%.0f", l.Calls), cli.Bytes(int64(l.Read)), cli.Bytes(int64(l.Written)), cli.Name(l.Busiest())})
	}
	t.Render()
}

// showWaits prints who waits because of whom, if anybody does.
func showWaits(w io.Writer, waits []overview.Wait) {
	if len(waits) == 0 {
		return
	}
	t := cli.Table(w, "who waits", "because of", "at", "waits/s", "mean wait")
	for _, x := range waits {
		t.AppendRow([]any{cli.Name(x.Who.String()), cli.Name(x.Cause()), x.At, fmt.Sprintf("%.1f", x.Rate), x.MeanText()})
	}
	t.Render()
	fmt.Fprintln(w)
}

// shortName keeps both ends of a long name, since the end tells similar jobs apart.
func shortName(name string) string {
	if r := []rune(name); len(r) > topName {
		name = string(r[:topName/2-1]) + ".." + string(r[len(r)-topName/2+1:])
	}
	return cli.Name(name)
}

var bars = []rune("▁▂▃▄▅▆▇█")

// bar returns the bar character for a fraction between 0 and 1.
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
