package report

import (
	"fmt"
	"slices"
	"strings"

	"rfs/internal/cli"
)

// A plot has a line for each file system. Coordinates are percentages of its width and height.
type plot struct {
	Title  string
	Top    string // the rate at its upper edge
	Lines  []line
	Labels []label // of the x axis

	unit Unit
}

type line struct {
	Name   string
	Color  int // the index of its file system; -1 for a reference line
	Dots   bool
	Points []point
}

type point struct{ X, Y float64 }

type label struct {
	At   float64
	Text string
}

// Path returns the points for a polyline.
func (l line) Path() string {
	var b strings.Builder
	for _, p := range l.Points {
		fmt.Fprintf(&b, "%.1f,%.1f ", p.X, p.Y)
	}
	return b.String()
}

// lineFor returns the line for a result's file system in the plot for its phase. It creates both if needed.
func (r *Report) lineFor(plots *[]plot, res *Result) *line {
	i := slices.IndexFunc(*plots, func(p plot) bool { return p.Title == res.Name })
	if i < 0 {
		i, *plots = len(*plots), append(*plots, plot{Title: res.Name, unit: res.Unit})
	}
	p := &(*plots)[i]
	j := slices.IndexFunc(p.Lines, func(l line) bool { return l.Name == res.System })
	if j < 0 {
		j, p.Lines = len(p.Lines), append(p.Lines, line{Name: res.System, Color: slices.IndexFunc(r.Systems, func(s System) bool { return s.Name == res.System }) % 4})
	}
	return &p.Lines[j]
}

// scale converts the points from values to coordinates, and returns the x value at the right edge.
func (p *plot) scale() (right float64) {
	var top float64
	for _, l := range p.Lines {
		for _, pt := range l.Points {
			right, top = max(right, pt.X), max(top, pt.Y)
		}
	}
	p.Top = p.unit.Format(top)
	for _, l := range p.Lines {
		for i, pt := range l.Points {
			l.Points[i] = point{100 * pt.X / right, 100 - 100*pt.Y/max(top, 1e-9)}
		}
	}
	return right
}

// mostPoints is the maximum number of values that are plotted in a timeline.
const mostPoints = 300

// timelines plots the rate of each phase on files over its time.
func (r *Report) timelines() (plots []plot) {
	for i := range r.Results {
		res := &r.Results[i]
		if res.Layer != Files || len(res.Timeline) < 3 || res.Ops < 100 {
			continue
		}
		l, at := r.lineFor(&plots, res), 0.0
		for part := range slices.Chunk(res.Timeline, len(res.Timeline)/mostPoints+1) {
			var mean float64
			for _, rate := range part {
				mean += rate / float64(len(part))
			}
			end := at + float64(len(part))*res.Tick.Seconds()
			l.Points, at = append(l.Points, point{at, mean}, point{end, mean}), end
		}
	}
	for i := range plots {
		right := plots[i].scale()
		plots[i].Labels = []label{{0, "0"}, {100, fmt.Sprintf("%.1f s", right)}}
	}
	return plots
}

// scalings plots rates against the number of nodes, together with the line of linear scaling for the first file
// system.
func (r *Report) scalings() (plots []plot) {
	for i := range r.Results {
		if res := &r.Results[i]; res.Layer == Scaling {
			l := r.lineFor(&plots, res)
			l.Points, l.Dots = append(l.Points, point{float64(res.Nodes), res.Rate}), true
		}
	}
	for i := range plots {
		p := &plots[i]
		first := p.Lines[0].Points
		nodes := first[len(first)-1].X
		for _, pt := range first {
			if at := 100 * pt.X / nodes; at == 100 {
				p.Labels = append(p.Labels, label{at, cli.Count(int(nodes), "node")})
			} else if at > 10 && at < 80 {
				p.Labels = append(p.Labels, label{at, fmt.Sprint(pt.X)})
			}
		}
		var top float64
		for _, l := range p.Lines {
			for _, pt := range l.Points {
				top = max(top, pt.Y)
			}
		}
		reach := min(nodes, 1.25*top/max(first[0].Y, 1e-9)) // a longer line would flatten the other lines
		p.Lines = append(p.Lines, line{Name: "linear", Color: -1, Points: []point{{0, 0}, {reach, reach * first[0].Y}}})
		p.scale()
	}
	return plots
}
