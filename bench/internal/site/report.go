package site

import (
	"fmt"
	"io"
	"slices"

	"rfs/bench/internal/harness"
)

// A Report is the result of a run.
type Report struct {
	Notes   []string                 `json:"notes,omitempty"`
	Figures []harness.Figure[Column] `json:"figures"`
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
		cell := f.Cell()
		cells = append(cells, cell)
		i := slices.IndexFunc(r.Figures, func(o harness.Figure[Column]) bool {
			return o.Column == Column{f.Column.Clients, true} && o.Row == f.Row && o.Name == f.Name
		})
		if !f.Column.Other && i >= 0 && r.Figures[i].Value > 0 {
			cell.Column, cell.Value = cell.Column+", ratio", f.Value/r.Figures[i].Value
			cells = append(cells, cell)
		}
	}
	harness.Grid(w, cells).Print(r.Notes...)
}
