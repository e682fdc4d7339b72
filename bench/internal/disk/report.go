package disk

import (
	"fmt"
	"io"

	"rfs/bench/internal/harness"
)

// A Report is the result of a run.
type Report struct {
	Device  string                   `json:"device"` // whose counters were used; empty if there is none
	Notes   []string                 `json:"notes,omitempty"`
	Figures []harness.Figure[Column] `json:"figures"`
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
	var cells []harness.Cell
	for _, f := range r.Figures {
		cells = append(cells, f.Cell())
	}
	harness.Grid(w, cells).Print(r.Notes...)
}
