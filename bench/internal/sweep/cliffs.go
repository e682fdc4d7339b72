package sweep

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"rfs/internal/cli"
)

// steep is the factor above which a step is a cliff.
const steep = 2

// A Cliff is a pair of neighbouring points where one costs more than twice what their bytes and opens would explain.
type Cliff struct {
	Workload string             `json:"workload"`
	Axis     string             `json:"axis"`
	From     string             `json:"from"` // the value of the cheap point
	To       string             `json:"to"`
	Factor   float64            `json:"factor"`  // of the time, or the highest of the counts
	Factors  map[string]float64 `json:"factors"` // each factor that exceeds steep, by the JSON key of its cost

	foot, top *Result
}

// A cost is something that a point uses up.
type cost struct {
	key, name string
	of        func(*Result) *int64
	floor     int64 // the noise floor: smaller amounts are dominated by timers and heartbeats
	format    func(float64) string
}

var (
	timeCost = cost{"ns", "time", func(r *Result) *int64 { return (*int64)(&r.Time) }, int64(4 * time.Millisecond), duration}
	counts   = []cost{
		{"fuse_requests", "FUSE requests", func(r *Result) *int64 { return &r.Counts.Requests }, 48, number},
		{"service_calls", "calls to the service", func(r *Result) *int64 { return &r.Counts.Calls }, 24, number},
		{"raft_commands", "Raft commands", func(r *Result) *int64 { return &r.Counts.Commands }, 16, number},
		{"target_reads", "reads of targets", func(r *Result) *int64 { return &r.Counts.Reads }, 24, number},
		{"target_writes", "writes to targets", func(r *Result) *int64 { return &r.Counts.Writes }, 96, number},
		{"fetched_bytes", "bytes fetched", func(r *Result) *int64 { return &r.Counts.Fetched }, 512 * kib, amount},
		{"written_bytes", "bytes written", func(r *Result) *int64 { return &r.Counts.Written }, mib, amount},
	}
	costs = append([]cost{timeCost}, counts...)
)

func (m *Map) findCliffs(lines []line, byCounts bool) {
	m.Cliffs = []Cliff{}
	for _, l := range lines {
		for i, p := range l.points {
			a, b := m.at(l.centre), m.at(p)
			if l.axis.size != nil {
				a = m.at(l.points[max(i-1, 0)])
			}
			if a == nil || b == nil {
				continue
			}
			for _, c := range []Cliff{l.step(a, b, byCounts), l.step(b, a, byCounts)} {
				if c.Factor > steep {
					m.Cliffs = append(m.Cliffs, c)
				}
			}
		}
	}
	slices.SortStableFunc(m.Cliffs, func(a, b Cliff) int { return cmp.Compare(b.Factor, a.Factor) })
}

// step compares two neighbours. The factor is 0 unless top is a cliff above foot.
func (l line) step(foot, top *Result, byCounts bool) Cliff {
	s := Cliff{top.Workload, l.axis.name, l.axis.value(foot.Point), l.axis.value(top.Point), 0, map[string]float64{}, foot, top}
	explained := max(float64(top.Bytes)/float64(foot.Bytes), float64(top.Opens)/float64(foot.Opens))
	for _, c := range costs {
		factor := float64(*c.of(top)) / (max(float64(*c.of(foot)), float64(c.floor)) * explained)
		if factor <= steep || *c.of(top) <= steep*c.floor {
			continue
		}
		s.Factors[c.key] = factor
		if isCount := c.key != timeCost.key; isCount == byCounts {
			s.Factor = max(s.Factor, factor)
		}
	}
	return s
}

// perOpen returns the cost of one open, with its calls and its close.
func (c cost) perOpen(r *Result) string { return c.format(float64(*c.of(r)) / float64(r.Opens)) }

func number(x float64) string {
	if x >= 9.95 {
		return fmt.Sprintf("%.0f", x)
	}
	return fmt.Sprintf("%.2g", x)
}

func amount(x float64) string { return cli.Bytes(int64(x)) }

func duration(ns float64) string {
	switch {
	case ns < 999.5e3:
		return number(ns/1e3) + " us"
	case ns < 999.5e6:
		return number(ns/1e6) + " ms"
	}
	return number(ns/1e9) + " s"
}
