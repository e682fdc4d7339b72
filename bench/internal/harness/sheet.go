package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
)

// A Figure is one measured number. Its column, a struct of the benchmark's own, says what took the load.
type Figure[C fmt.Stringer] struct {
	Row    string
	Name   string // with its unit
	Column C
	Value  float64
}

// Cell returns the figure's place in a Grid.
func (f Figure[C]) Cell() Cell { return Cell{f.Row, f.Name, f.Column.String(), f.Value} }

// MarshalJSON writes one flat object: "row", "figure", the fields of the column, and "value".
func (f Figure[C]) MarshalJSON() ([]byte, error) {
	column, err := json.Marshal(f.Column)
	if err != nil {
		return nil, err
	}
	row, _ := json.Marshal(f.Row) // strings cannot fail
	name, _ := json.Marshal(f.Name)
	value, err := json.Marshal(f.Value)
	fields := column[1 : len(column)-1]
	return fmt.Appendf(nil, `{"row":%s,"figure":%s,%s,"value":%s}`, row, name, fields, value), err
}

// A Sheet collects the figures of a benchmark that runs its rows and columns one after the other.
type Sheet[C fmt.Stringer] struct {
	Row     string // the row and the column that are being measured
	Column  C
	Figures []Figure[C]
	Log     io.Writer // gets a line for each figure
}

// Add records a figure of the present row and column. It leaves out NaN and infinities, which come from an unknown
// counter or from a division by zero.
func (s *Sheet[C]) Add(name string, value float64) {
	if math.IsNaN(value) || math.IsInf(value, 0) {
		return
	}
	s.Figures = append(s.Figures, Figure[C]{s.Row, name, s.Column, value})
	fmt.Fprintf(s.Log, "%v: %s: %s: %s\n", s.Column, s.Row, name, Number(value))
}
