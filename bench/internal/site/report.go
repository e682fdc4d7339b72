package site

import (
	"fmt"
	"io"
	"slices"

	"rfs/bench/internal/harness"
)

// A Report is the result of a run.
type Report struct {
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

// A Column is the site that a load ran on.
type Column struct {
	Clients int  `json:"clients"`
	Other   bool `json:"other_release,omitempty"` // its daemons are those of Options.Beside
}

func (c Column) String() string {
	if c.Other {
		return fmt.Sprintf("%d clients, other release", c.Clients)
	}
	return fmt.Sprintf("%d clients", c.Clients)
}

// Table prints a line for each figure, with its ratio to the other release's, and the notes below them.
func Table(w io.Writer, r Report) {
	var cells []harness.Cell
	for _, f := range r.Figures {
		cell := harness.Cell{Row: f.Row, Figure: f.Name, Column: f.Column.String(), Value: f.Value}
		cells = append(cells, cell)
		i := slices.IndexFunc(r.Figures, func(o Figure) bool {
			return o.Other && o.Clients == f.Clients && o.Row == f.Row && o.Name == f.Name
		})
		if !f.Other && i >= 0 && r.Figures[i].Value > 0 {
			cell.Column, cell.Value = cell.Column+", ratio", f.Value/r.Figures[i].Value
			cells = append(cells, cell)
		}
	}
	harness.Grid(w, cells).Print(r.Notes...)
}
