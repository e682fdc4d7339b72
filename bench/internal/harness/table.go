package harness

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"

	"rfs/internal/cli"
)

// Style is the style sheet of the HTML pages of rfs-bench.
//
//go:embed style.css
var Style template.CSS

// A Table shows results as aligned text, or as Markdown if its writer is a cli.Markdown.
type Table struct {
	out     io.Writer
	cells   table.Writer
	columns int
}

// NewTable returns an empty table. Tables are pasted into the manual, so each header must make sense by itself: write
// "time for a change, us" and not "us/change".
func NewTable(w io.Writer, header ...any) *Table {
	return &Table{w, cli.Table(w, header...), len(header)}
}

// Add appends a row.
func (t *Table) Add(cells ...any) { t.cells.AppendRow(cells) }

// AlignNumbers aligns all columns to the right, except for the first and the last.
func (t *Table) AlignNumbers() {
	var configs []table.ColumnConfig
	for n := 2; n < t.columns; n++ {
		configs = append(configs, table.ColumnConfig{Number: n, Align: text.AlignRight, AlignHeader: text.AlignRight})
	}
	t.cells.SetColumnConfigs(configs)
	t.cells.SuppressTrailingSpaces()
}

// Print writes the table, and the lines of its legend below it.
func (t *Table) Print(legend ...string) {
	t.cells.Render()
	if _, markdown := t.out.(cli.Markdown); markdown && len(legend) > 0 {
		fmt.Fprintln(t.out) // Markdown would take the legend for another row
	}
	for _, line := range legend {
		fmt.Fprintln(t.out, line)
	}
}

// Rounded rounds a duration to three significant digits, but at least to whole microseconds.
func Rounded(d time.Duration) time.Duration {
	unit := time.Microsecond
	for d > 1000*unit {
		unit *= 10
	}
	return d.Round(unit)
}
