package sweep

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"

	"rfs/bench/internal/harness"
)

//go:embed page.html
var pageText string

// Page writes the map as one page of HTML, which loads nothing and has no script.
func (r *Report) Page(w io.Writer) error {
	t, err := template.New("page").Parse(pageText)
	if err != nil {
		return err
	}
	p := page{Report: r, Style: harness.Style, Columns: columns, Axes: AxisNames()}
	for _, l := range r.lines {
		if n := len(p.Figures); n == 0 || p.Figures[n-1].Centre != l.centre {
			p.Figures = append(p.Figures, figure{Centre: l.centre})
		}
		f := &p.Figures[len(p.Figures)-1]
		f.Strips = append(f.Strips, r.strip(l))
	}
	return t.Execute(w, p)
}

type page struct {
	*Report
	Style   template.CSS
	Columns []any
	Axes    []string
	Figures []figure
}

// A figure shows the lines of a workload.
type figure struct {
	Centre Point
	Strips []strip
}

// A strip shows a line, with a column for each point and a row for each file system.
type strip struct {
	Axis, Centre string
	Values       []string
	Rows         [][]cell
}

type cell struct {
	Text, Title string  // empty if the point was not measured
	Factor      float64 // factor of the highest cliff whose expensive side is this point
}

// Heat returns the cell's colour, from 0 (no cliff) to 3.
func (c cell) Heat() int {
	heat, _ := slices.BinarySearch([]float64{steep, 4, 16}, c.Factor)
	return heat
}

func (r *Report) strip(l line) strip {
	s := strip{Axis: l.axis.name, Centre: l.axis.value(l.centre), Rows: make([][]cell, len(r.Maps))}
	for _, p := range l.points {
		s.Values = append(s.Values, l.axis.value(p))
		for i, m := range r.Maps {
			s.Rows[i] = append(s.Rows[i], m.cell(l, p))
		}
	}
	return s
}

func (m *Map) cell(l line, p Point) (c cell) {
	res := m.at(p)
	if res == nil {
		return c
	}
	c.Text, c.Title = timeCost.perOpen(res), "bytes used: "+amount(float64(res.Bytes)/float64(res.Opens))
	for _, count := range counts {
		if *count.of(res) > 0 {
			c.Title += fmt.Sprintf("\n%s: %s", count.name, count.perOpen(res))
		}
	}
	for _, cliff := range m.Cliffs {
		if cliff.top == res && cliff.Axis == l.axis.name {
			c.Factor = max(c.Factor, cliff.Factor)
			c.Title += fmt.Sprintf("\na cliff of %.1f above %s", cliff.Factor, cliff.From)
		}
	}
	return c
}

// Highest returns the cell of the overview for a file system and an axis. It is empty unless two points were measured.
func (f figure) Highest(system int, axis string) (c cell) {
	measured := 0
	for _, s := range f.Strips {
		for _, point := range s.Rows[system] {
			if s.Axis == axis && point.Text != "" {
				measured, c.Factor = measured+1, max(c.Factor, point.Factor)
			}
		}
	}
	if c.Factor > 0 {
		c.Text = "×" + number(c.Factor)
	} else if measured > 1 {
		c.Text = "flat"
	}
	return c
}
