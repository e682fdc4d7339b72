package admin

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/internal/observe/trace"
)

// ShowTraces prints a table of operations.
func ShowTraces(w io.Writer, t Traces, q TraceQuery) {
	defer t.showSilent(w)
	if len(t.Operations) == 0 {
		fmt.Fprintf(w, "no operation of %v or more was reported in the last %v%s\n", trace.SlowOp, q.Since, q.filters())
		return
	}
	users := map[uint32]string{} // cached, because a lookup may start a program
	table := cli.Table(w, "began", "id", "host", "job", "user", "pid", "operation", "took", "time went to", "most at")
	for _, x := range t.Operations {
		if users[x.UID] == "" {
			users[x.UID] = host.UserName(x.UID)
		}
		table.AppendRow([]any{
			x.Began.Format(time.TimeOnly), x.ID, cli.Name(x.Host), cmp.Or(cli.Name(x.Job), "-"), users[x.UID], x.PID, cli.Name(x.Op), rounded(x.Took),
			x.Split.shares(), cmp.Or(cli.Name(x.By), "-"),
		})
	}
	table.Render()
}

func (q *TraceQuery) filters() (s string) {
	if q.Job != "" {
		s += " for job " + cli.Name(q.Job)
	}
	if q.Host != "" {
		s += " by host " + cli.Name(q.Host)
	}
	return s
}

// Missing returns an error if nothing was found for the trace id.
func (t *Traces) Missing(id TraceID) error {
	if len(t.Operations)+len(t.Requests) > 0 {
		return nil
	}
	var silent strings.Builder
	for _, d := range t.Silent {
		fmt.Fprintf(&silent, "; %s did not answer", d.Name)
	}
	err := fmt.Errorf("trace %v: no daemon knows this id: they keep only the slowest operations and requests of the last hour, until they restart%s", id, &silent)
	return cli.WithCode(err, cli.ExitNotFound)
}

// ShowTrace prints the answer for an id.
func ShowTrace(w io.Writer, t Traces) {
	defer t.showSilent(w)
	if len(t.Operations) == 0 {
		fmt.Fprint(w, "no mount has reported an operation with this id; the daemons have these slow requests:\n\n")
		showSteps(w, t.Requests)
		return
	}
	x := &t.Operations[0]
	what := fmt.Sprintf("%s of inode %v", cli.Name(x.Op), x.Inode)
	if x.Bytes > 0 {
		what += ", " + cli.Bytes(int64(x.Bytes))
	}
	for _, line := range [][2]string{
		{"operation", what}, {"error", cli.Name(x.Error)}, {"began", x.Began.Format(time.DateTime + ".000")},
		{"client", cli.Name(x.Client)}, {"job", cli.Name(x.Job)}, {"user", fmt.Sprintf("%s, pid %d", host.UserName(x.UID), x.PID)},
		{"took", rounded(x.Took).String() + ": " + x.Split.times()}, {"most at", cli.Name(x.By)},
	} {
		if line[1] != "" {
			fmt.Fprintf(w, "%-10s %s\n", line[0], line[1])
		}
	}
	if len(x.Steps) > 0 {
		fmt.Fprintln(w)
		showSteps(w, x.Steps)
	}
}

func showSteps(w io.Writer, steps []TracedStep) {
	table := cli.Table(w, "began", "took", "waited for", "at", "time went to")
	for _, s := range steps {
		call, went := cmp.Or(s.Call, "-"), s.Split.times()
		if s.Failed {
			call += " (given up)"
		}
		if s.Holder != "" {
			went += "; recalled " + cli.Name(s.Holder)
		}
		table.AppendRow([]any{s.Began.Format(time.TimeOnly + ".000"), rounded(s.Took), call, cmp.Or(cli.Name(s.At), "-"), went})
	}
	table.Render()
}

func (t *Traces) showSilent(w io.Writer) {
	for i, d := range t.Silent {
		if i == 0 {
			fmt.Fprintln(w, "\nthese daemons did not answer, so their operations are missing, and the time of calls to them is \"unknown\":")
		}
		fmt.Fprintf(w, "  %s: %s\n", cli.Name(d.Name), cli.Name(d.Why))
	}
}

// shares lists the parts with 5% or more, the largest first.
func (s Split) shares() string {
	return s.list(s.Sum()/20, func(d time.Duration) any { return fmt.Sprintf("%.0f%%", 100*float64(d)/float64(s.Sum())) })
}

// times lists the parts with 1% or more, the largest first.
func (s Split) times() string {
	return s.list(s.Sum()/100, func(d time.Duration) any { return rounded(d) })
}

func (s Split) list(least time.Duration, format func(time.Duration) any) string {
	var parts []trace.Part
	for p, d := range s.Split {
		if d >= max(least, 1) {
			parts = append(parts, trace.Part(p))
		}
	}
	slices.SortStableFunc(parts, func(a, b trace.Part) int { return cmp.Compare(s.Split[b], s.Split[a]) })
	var words []string
	for _, p := range parts {
		words = append(words, fmt.Sprint(p, " ", format(s.Split[p])))
	}
	return strings.Join(words, ", ")
}

// rounded rounds d to three significant digits.
func rounded(d time.Duration) time.Duration {
	unit := time.Duration(1)
	for d/unit >= 1000 {
		unit *= 10
	}
	return d.Round(unit)
}
