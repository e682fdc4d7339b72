package report

import (
	_ "embed"
	"html/template"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/harness"
)

//go:embed page.html
var pageText string

// Page writes the report as one page of HTML, which loads nothing and has no script.
func (r *Report) Page(w io.Writer) error {
	t, err := template.New("page").Parse(pageText)
	if err != nil {
		return err
	}
	p := page{Report: r, Style: harness.Style, Summary: r.summary(), Columns: columns, Timelines: r.timelines(), Scalings: r.scalings()}
	for i := range r.Results {
		res := &r.Results[i]
		row := row{Cells: r.cells(res), First: i > 0 && res.Layer != r.Results[i-1].Layer}
		if c := res.Ceiling; c != nil {
			row.Share = int(math.Round(100 * res.Rate / c.Rate))
		}
		p.Rows = append(p.Rows, row)
		if res.P50 > 0 && (res.Layer == Files || res.Unit == OpRate && res.Layer != Scaling) {
			p.Latencies = append(p.Latencies, latency{r.Title(res), duration(res.P50), duration(res.P99), duration(res.Max),
				logPlace(res.P50), logPlace(res.P99), logPlace(res.P999), logPlace(res.Max)})
		}
	}
	for d := leastLatency; d <= mostLatency; d *= 10 {
		p.Decades = append(p.Decades, label{logPlace(d), strings.Replace(strings.Replace(duration(d), ".00", "", 1), ".0", "", 1)})
	}
	for _, kind := range []string{Disk, ServerLink, NodeLink, Node} {
		for _, peers := range r.Peers {
			if peers.Kind == kind && len(peers.Parts) > 1 {
				p.Maps = append(p.Maps, heatMapOf(peers))
			}
		}
	}
	return t.Execute(w, p)
}

type page struct {
	*Report
	Style               template.CSS
	Summary             string
	Columns             []string
	Rows                []row
	Timelines, Scalings []plot
	Latencies           []latency
	Decades             []label
	Maps                []heatMap
}

type row struct {
	Cells []string
	Share int  // the rate as a percentage of the ceiling
	First bool // the row starts a new layer
}

// A latency holds the percentiles of a phase, as text and as positions (in percent) on a logarithmic axis.
type latency struct {
	Title, Median, Tail, Longest string
	P50, P99, P999, Max          float64
}

const (
	leastLatency = time.Microsecond
	mostLatency  = 100 * time.Second
)

func logPlace(d time.Duration) float64 {
	d = min(max(d, leastLatency), mostLatency)
	return math.Round(1000*math.Log(float64(d/leastLatency))/math.Log(float64(mostLatency/leastLatency))) / 10
}

// A heatMap shows peers beside their median. Disks are grouped by their server.
type heatMap struct {
	Title, Median string
	Groups        []heatGroup
	Slow          []string
}

type heatGroup struct {
	Name  string
	Cells []heatCell
}

type heatCell struct {
	Text string
	Heat int // 0 (at most a quarter of the median) to 5, where 4 is near the median; -1: not measured
}

// A heat map names up to mostNamed slow parts. It labels all if there are no more than mostLabelled.
const mostNamed, mostLabelled = 8, 32

func heatMapOf(p Peers) heatMap {
	median := p.Median()
	m := heatMap{Title: capital(strings.Replace(p.Kind+" ", " ", "s ", 1)), Median: ByteRate.Format(median)}
	if m.Title = strings.TrimSpace(m.Title); strings.Contains(p.Kind, " ") {
		m.Title += "s"
	}
	m.Title += ": " + p.In
	for _, part := range p.Parts {
		cell := heatCell{part.Name + ": " + ByteRate.Format(part.Rate), -1}
		if part.Rate > 0 {
			cell.Heat, _ = slices.BinarySearch([]float64{0.25, 1.0 / slowFactor, 0.7, 0.87, 1.15}, part.Rate/median)
		}
		if (part.Error != "" || cell.Heat == 0 || cell.Heat == 1) && len(m.Slow) < mostNamed {
			m.Slow = append(m.Slow, cell.Text)
		}
		var group string
		if p.Kind == Disk {
			group, _, _ = strings.Cut(part.Name, "/")
		} else if len(p.Parts) <= mostLabelled {
			group = part.Name
		}
		if n := len(m.Groups); n == 0 || m.Groups[n-1].Name != group {
			m.Groups = append(m.Groups, heatGroup{Name: group})
		}
		g := &m.Groups[len(m.Groups)-1]
		g.Cells = append(g.Cells, cell)
	}
	return m
}
