package harness

import (
	"io"
	"math"
	"slices"
	"strconv"
)

// A Cell is one number of a Grid. A row is a load, and has a line for each of its figures.
type Cell struct {
	Row, Figure, Column string
	Value               float64
}

// Grid returns a table of the cells. Rows, figures and columns are in the order in which they first appear.
func Grid(w io.Writer, cells []Cell) *Table {
	columns := GroupBy(cells, func(c Cell) string { return c.Column })
	header := []any{"row", "figure"}
	for _, column := range columns {
		header = append(header, column[0].Column)
	}
	t := NewTable(w, header...)
	for _, row := range GroupBy(cells, func(c Cell) string { return c.Row }) {
		name := row[0].Row
		for _, line := range GroupBy(row, func(c Cell) string { return c.Figure }) {
			texts := []any{name, line[0].Figure}
			for _, column := range columns {
				text := ""
				if i := slices.IndexFunc(line, func(c Cell) bool { return c.Column == column[0].Column }); i >= 0 {
					text = Number(line[i].Value)
				}
				texts = append(texts, text)
			}
			t.Add(texts...)
			name = ""
		}
	}
	return t
}

// Number shows about three digits, without an exponent.
func Number(v float64) string {
	decimals := 0
	if v != math.Trunc(v) {
		decimals = min(max(2-int(math.Floor(math.Log10(math.Abs(v)))), 0), 3)
	}
	return strconv.FormatFloat(v, 'f', decimals, 64)
}
