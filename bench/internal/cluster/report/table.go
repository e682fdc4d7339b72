package report

import (
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

var columns = []string{"phase", "rate", "spread", "p50", "p99", "p99.9", "CPU time", "ceiling"}

// cells returns the row of a result, for people.
func (r *Report) cells(res *Result) []string {
	row := []string{r.Title(res), res.Unit.Format(res.Rate), "", duration(res.P50), duration(res.P99), duration(res.P999), "", ""}
	if len(res.Rates) > 1 {
		row[2] = fmt.Sprintf("%.0f%%", 100*res.spread())
	}
	switch {
	case res.CPU == 0 || res.Ops == 0:
	case res.Unit == ByteRate:
		row[6] = duration(time.Duration(float64(res.CPU)/float64(res.Bytes)*(1<<30))) + "/GiB"
	default:
		row[6] = duration(res.CPU/time.Duration(res.Ops)) + "/op"
	}
	if c := res.Ceiling; c != nil {
		row[7] = fmt.Sprintf("%3.0f%% of %s", 100*res.Rate/c.Rate, c.Name)
	}
	return row
}

// spread returns the difference between the fastest and the slowest repetition, as a fraction of the rate.
func (res *Result) spread() float64 {
	if res.Rate == 0 || len(res.Rates) == 0 {
		return 0
	}
	return (slices.Max(res.Rates) - slices.Min(res.Rates)) / res.Rate
}

func duration(d time.Duration) string {
	switch x := float64(d); {
	case d == 0:
		return ""
	case x < 999.5e3:
		return digits(x/1e3) + " us"
	case x < 999.5e6:
		return digits(x/1e6) + " ms"
	}
	return digits(d.Seconds()) + " s"
}

func anys(words []string) (row []any) {
	for _, w := range words {
		row = append(row, w)
	}
	return row
}

// Table prints the results, the notes and the verdict.
func (r *Report) Table(w io.Writer) {
	t := harness.NewTable(w, anys(columns)...)
	t.AlignNumbers()
	for i := range r.Results {
		t.Add(anys(r.cells(&r.Results[i]))...)
	}
	t.Print()
	fmt.Fprintf(w, "\n%s\n", r.summary())
	for _, note := range r.Notes {
		fmt.Fprintln(w, note)
	}
	fmt.Fprintln(w)
	for _, f := range r.Verdict {
		fmt.Fprintln(w, f.Text)
	}
}

func (r *Report) summary() string {
	s := cli.Count(len(r.Nodes), "node") + ", " + r.Settings.String()
	if r.Pool != "" {
		s += ", pool " + r.Pool
	}
	return s + "."
}

// CSV writes a line for each result. The columns have the names and units of the JSON.
func (r *Report) CSV(w io.Writer) error {
	rows := [][]string{{"layer", "name", "way", "system", "nodes", "unit", "rate", "slowest_rate", "fastest_rate", "ceiling", "ceiling_rate",
		"operations", "bytes", "ns", "p50_ns", "p99_ns", "p999_ns", "max_ns", "cpu_ns", "load_cpu_ns"}}
	rate := func(x float64) string { return strconv.FormatFloat(x, 'f', 2, 64) }
	for _, res := range r.Results {
		row := []string{res.Layer, res.Name, res.Way, res.System, strconv.Itoa(res.Nodes), string(res.Unit), rate(res.Rate), rate(slices.Min(res.Rates)), rate(slices.Max(res.Rates)), "", ""}
		if c := res.Ceiling; c != nil {
			row[9], row[10] = c.Name, rate(c.Rate)
		}
		for _, n := range []int64{res.Ops, res.Bytes, int64(res.Time), int64(res.P50), int64(res.P99), int64(res.P999), int64(res.Max), int64(res.CPU), int64(res.LoadCPU)} {
			row = append(row, strconv.FormatInt(n, 10))
		}
		rows = append(rows, row)
	}
	return csv.NewWriter(w).WriteAll(rows)
}
