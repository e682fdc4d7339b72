package disk

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"

	"rfs/bench/internal/harness"
)

// A Report is the result of a run.
type Report struct {
	Device  string   `json:"device"` // whose counters were used; empty if there is none
	Notes   []string `json:"notes,omitempty"`
	Figures []Figure `json:"figures"`
}

// A Figure is one cell of the table.
type Figure struct {
	Row  string `json:"row"`
	Name string `json:"figure"` // with its unit
	Column
	Value float64 `json:"value"`
}

// A Column is what a load ran on. Only a store has the fields after Subject.
type Column struct {
	Subject string `json:"subject"` // "fio", "store" or "cluster"
	Shards  int    `json:"shards,omitempty"`
	Format  int    `json:"format,omitempty"`
	Aged    bool   `json:"aged,omitempty"`
}

func (c Column) String() string {
	switch {
	case c.Shards == 0:
		return c.Subject
	case c.Aged:
		return fmt.Sprintf("%d shards, format %d, aged", c.Shards, c.Format)
	}
	return fmt.Sprintf("%d shards, format %d, new", c.Shards, c.Format)
}

// Table prints a line for each figure, and the notes below them.
func Table(w io.Writer, r Report) {
	columns := harness.GroupBy(r.Figures, func(f Figure) Column { return f.Column })
	header := []any{"row", "figure"}
	for _, c := range columns {
		header = append(header, c[0].Column.String())
	}
	t := harness.NewTable(w, header...)
	for _, row := range harness.GroupBy(r.Figures, func(f Figure) string { return f.Row }) {
		name := row[0].Row
		for _, line := range harness.GroupBy(row, func(f Figure) string { return f.Name }) {
			cells := []any{name, line[0].Name}
			for _, c := range columns {
				cell := ""
				if i := slices.IndexFunc(line, func(f Figure) bool { return f.Column == c[0].Column }); i >= 0 {
					cell = number(line[i].Value)
				}
				cells = append(cells, cell)
			}
			t.Add(cells...)
			name = ""
		}
	}
	t.Print(r.Notes...)
}

// number shows about three digits, without an exponent.
func number(v float64) string {
	decimals := 0
	if v != math.Trunc(v) {
		decimals = min(max(2-int(math.Floor(math.Log10(math.Abs(v)))), 0), 3)
	}
	return strconv.FormatFloat(v, 'f', decimals, 64)
}
