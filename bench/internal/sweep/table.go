package sweep

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

var columns = []any{"workload", "axis", "step", "factor", "time for an open", "steepest count for an open"}

// Table prints the cliffs of each file system, and a summary.
func (r *Report) Table(w io.Writer) {
	for _, m := range r.Maps {
		if len(m.Cliffs) == 0 {
			continue
		}
		fmt.Fprintf(w, "Cliffs of %s:\n\n", m.System)
		t := harness.NewTable(w, columns...)
		for _, c := range m.Cliffs {
			t.Add(c.Cells()...)
		}
		t.Print()
		fmt.Fprintln(w)
	}
	for _, m := range r.Maps {
		fmt.Fprintln(w, r.Summary(m))
	}
}

// Cells returns the cliff's row of a table.
func (c Cliff) Cells() []any {
	step := func(of cost) string { return of.perOpen(c.foot) + " -> " + of.perOpen(c.top) }
	var cause string
	if steepest := slices.MaxFunc(counts, func(a, b cost) int { return cmp.Compare(c.Factors[a.key], c.Factors[b.key]) }); c.Factors[steepest.key] > 0 {
		cause = steepest.name + ": " + step(steepest)
	}
	return []any{c.Workload, c.Axis, c.From + " -> " + c.To, fmt.Sprintf("%.1f", c.Factor), step(timeCost), cause}
}

// Summary counts the cliffs of a file system, and compares its times with those of the first one.
// A file system that is slow everywhere has no cliffs.
func (r *Report) Summary(m *Map) string {
	if len(m.Points) == 0 {
		return m.System + " has none of these points."
	}
	text := fmt.Sprintf("%s has %s among %s.", m.System, cli.Count(len(m.Cliffs), "cliff"), cli.Count(len(m.Points), "point"))
	first := r.Maps[0]
	var sum float64
	var shared, faster int
	for _, res := range m.Points {
		if other := first.at(res.Point); other != nil && m != first {
			sum += math.Log(float64(res.Time) / float64(other.Time))
			if shared++; res.Time < other.Time {
				faster++
			}
		}
	}
	if shared > 0 {
		text += fmt.Sprintf(" It takes %s times as long as %s in the geometric mean, and is faster at %d of %d.",
			number(math.Exp(sum/float64(shared))), first.System, faster, shared)
	}
	return text
}
