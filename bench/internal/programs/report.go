package programs

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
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
		own, best := row[1], slices.MinFunc(row[2:], byTime)
		speed := best.Time.Seconds() / own.Time.Seconds()
		v.Speed[own.Program] = speed
		v.Mean *= math.Pow(speed, 1/float64(len(rows)))
		if speed < v.Worst {
			v.Worst, v.WorstProgram = speed, own.Program
		}
	}
	return v
}

// medians returns a row for each program, which has the run with the median time on each file system.
func medians(runs []Run) (rows [][]Run) {
	for _, program := range groups(runs, func(r Run) string { return r.Program }) {
		var row []Run
		for _, rounds := range groups(program, func(r Run) string { return r.System }) {
			slices.SortFunc(rounds, byTime)
			row = append(row, rounds[len(rounds)/2])
		}
		rows = append(rows, row)
	}
	return rows
}

func byTime(a, b Run) int { return cmp.Compare(a.Time, b.Time) }

// groups gathers the runs that have the same key, in the order in which the keys appear.
func groups(runs []Run, key func(Run) string) (all [][]Run) {
	for _, r := range runs {
		if i := slices.IndexFunc(all, func(g []Run) bool { return key(g[0]) == key(r) }); i >= 0 {
			all[i] = append(all[i], r)
		} else {
			all = append(all, []Run{r})
		}
	}
	return all
}

// Table prints a row for each program, with its times, its speed beside the best peer, and the counts of rfs.
func Table(w io.Writer, r Report) {
	rows := medians(r.Runs)
	header, legend := []any{"program"}, "All results are the same as on "+reference+".\n"
	for _, run := range rows[0] {
		header = append(header, run.System)
	}
	if r.Verdict != nil {
		header = append(header, "speed")
		legend += "Speed: that of " + r.Verdict.System + " as a multiple of its best peer's.\n"
	}
	counted := rows[0][1].Counts != harness.Counts{}
	if counted {
		header = append(header, "fetched", "written", "FUSE requests", "Raft commands")
		legend += "Fetched, written: bytes from and to the targets of rfs, with parity, for a byte that the program reads or writes.\n"
	}
	t := cli.Table(w, header...)
	for _, row := range rows {
		own := row[1]
		cells := []any{r.title(own.Program)}
		for _, run := range row {
			cells = append(cells, fmt.Sprintf("%.3f s", run.Time.Seconds()))
		}
		if r.Verdict != nil {
			cells = append(cells, fmt.Sprintf("%.2f", r.Verdict.Speed[own.Program]))
		}
		if n := own.Counts; counted {
			cells = append(cells, own.perByte(n.Fetched), own.perByte(n.Written), n.Requests, n.Commands)
		}
		t.AppendRow(cells)
	}
	if v := r.Verdict; v != nil {
		summary := func(name string, speed float64) {
			cells := slices.Repeat([]any{""}, len(header))
			cells[0], cells[1+len(rows[0])] = name, fmt.Sprintf("%.2f", speed)
			t.AppendRow(cells)
		}
		summary("geometric mean", v.Mean)
		summary("worst: "+v.WorstProgram, v.Worst)
	}
	t.Render()
	fmt.Fprint(w, legend)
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
