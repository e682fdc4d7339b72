package programs

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"rfs/bench/internal/harness"
)

// A Report has all runs, in their order.
type Report struct {
	Scale   float64           `json:"scale"`
	Runs    []Run             `json:"runs"`
	Missing map[string]string `json:"left_out,omitempty"` // by program: the module or command that it lacks
	Verdict *Verdict          `json:"verdict,omitempty"`  // nil without peers
}

// A Verdict compares the first file system after the reference with those that follow, its peers.
type Verdict struct {
	System       string             `json:"system"`
	Speed        map[string]float64 `json:"speed"` // by program, as a multiple of that on its best peer
	Mean         float64            `json:"geometric_mean"`
	Worst        float64            `json:"worst"`
	WorstProgram string             `json:"worst_program"`
}

func judge(runs []Run) *Verdict {
	rows := medians(runs)
	if len(rows[0]) < 3 {
		return nil
	}
	v := &Verdict{System: rows[0][1].System, Speed: map[string]float64{}, Mean: 1, Worst: math.Inf(1)}
	for _, row := range rows {
		judged, best := row[1], slices.MinFunc(row[2:], byTime)
		speed := best.Time.Seconds() / judged.Time.Seconds()
		v.Speed[judged.Program] = speed
		v.Mean *= math.Pow(speed, 1/float64(len(rows)))
		if speed < v.Worst {
			v.Worst, v.WorstProgram = speed, judged.Program
		}
	}
	return v
}

// medians returns a row for each program, which has the run with the median time on each file system.
func medians(runs []Run) (rows [][]Run) {
	for _, program := range harness.GroupBy(runs, func(r Run) string { return r.Program }) {
		var row []Run
		for _, rounds := range harness.GroupBy(program, func(r Run) string { return r.System }) {
			row = append(row, harness.Median(rounds, func(r Run) time.Duration { return r.Time }))
		}
		rows = append(rows, row)
	}
	return rows
}

func byTime(a, b Run) int { return cmp.Compare(a.Time, b.Time) }

// Table prints a row for each program, with its times, its speed beside the best peer, and the counts of rfs.
func Table(w io.Writer, r Report) {
	rows := medians(r.Runs)
	header, legend := []any{"program"}, []string{"All results are the same as on " + reference + "."}
	for _, run := range rows[0] {
		header = append(header, run.System)
	}
	if r.Verdict != nil {
		header = append(header, "speed / best peer")
		legend = append(legend, "Speed: that of "+r.Verdict.System+" as a multiple of its best peer's.")
	}
	counted := rows[0][1].Counts != harness.Counts{}
	if counted {
		header = append(header, "bytes fetched / used", "bytes written / used", "FUSE requests", "Raft commands")
		legend = append(legend, "Fetched, written: bytes from and to the targets of rfs, with parity, for a byte that the program reads or writes.")
	}
	t := harness.NewTable(w, header...)
	for _, row := range rows {
		judged := row[1]
		cells := []any{r.title(judged.Program)}
		for _, run := range row {
			cells = append(cells, fmt.Sprintf("%.3f s", run.Time.Seconds()))
		}
		if r.Verdict != nil {
			cells = append(cells, fmt.Sprintf("%.2f", r.Verdict.Speed[judged.Program]))
		}
		if n := judged.Counts; counted {
			cells = append(cells, judged.perByte(n.Fetched), judged.perByte(n.Written), n.Requests, n.Commands)
		}
		t.Add(cells...)
	}
	if v := r.Verdict; v != nil {
		summary := func(name string, speed float64) {
			cells := slices.Repeat([]any{""}, len(header))
			cells[0], cells[1+len(rows[0])] = name, fmt.Sprintf("%.2f", speed)
			t.Add(cells...)
		}
		summary("geometric mean", v.Mean)
		summary("worst: "+v.WorstProgram, v.Worst)
	}
	t.Print(legend...)
}

// title describes a program. The numbers in its title hold only at scale 1.
func (r Report) title(name string) string {
	for _, p := range All() {
		if p.Name == name && r.Scale == 1 {
			return p.Title
		}
	}
	return name
}

func (r Run) perByte(n int64) string { return fmt.Sprintf("%.1f", float64(n)/float64(r.Used)) }
