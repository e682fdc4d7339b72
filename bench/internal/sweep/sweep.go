// Package sweep owns rfs-bench sweep, which looks for cliffs: small changes in the use of files that cost much.
//
// All combinations of the eight axes would be a million points. The sweep starts from a few everyday workloads instead,
// and walks from each centre along one axis at a time:
//
//	size   1KiB - 2KiB - ... - [16KiB] - ... - 120KiB - 136KiB - ...    each point is a neighbour of the next
//	age    new, [old], synced, cloned, snapshot                         each point is a neighbour of the centre
//
// A point may cost more than its neighbour by the ratio of their bytes, or of their opens if that is larger. Any file
// system with a fixed price for an open and for a byte stays within that. A cliff is a pair that exceeds it by more
// than a factor of 2.
//
// Other load on the machine can only increase a cost. So a point keeps the minimum of its measurements, and a cliff is
// reported only after its expensive side has been measured in several rounds. Very small costs are not compared.
package sweep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

// Options say what Run measures.
type Options struct {
	Systems   []harness.Starter
	Store     string    // the directory for their data; empty: memory
	Workloads []string  // none: all
	Axes      []string  // none: all
	At        []string  // settings that move the centres, like "place=job"
	MaxSize   int64     // of a file, in bytes
	Rounds    int       // measurements that confirm a cliff
	ByCounts  bool      // compare the counts of rfs instead of times
	Progress  io.Writer // gets a line every few seconds
}

// A Report has the results of Run.
type Report struct {
	Began    time.Time `json:"began"`
	ByCounts bool      `json:"by_counts"`
	Maps     []*Map    `json:"systems"`

	lines []line
}

// A Map has the points and cliffs of one file system.
type Map struct {
	System string    `json:"system"`
	Points []*Result `json:"points"`
	Cliffs []Cliff   `json:"cliffs"` // the highest first
}

// A Result holds the minimum time and counts over all measurements of a point.
type Result struct {
	Point
	Opens  int            `json:"opens"`
	Bytes  int64          `json:"bytes"` // bytes that the program has read or written
	Time   time.Duration  `json:"ns"`    // from the first open to the last close
	Counts harness.Counts `json:"counts,omitzero"`
	Rounds int            `json:"rounds"`
}

// A line has the points along one axis through the centre of a workload.
type line struct {
	axis   axis
	centre Point
	points []Point
}

// Run sweeps each file system in turn. After an error it still returns a report on those that were finished, if any.
func Run(ctx context.Context, o Options) (*Report, error) {
	lines, err := o.lines()
	if err != nil {
		return nil, err
	}
	r := &Report{Began: time.Now(), ByCounts: o.ByCounts, lines: lines}
	for _, st := range o.Systems {
		m := &Map{System: st.Name, Points: []*Result{}}
		err := o.sweep(m, lines, func(due []Point) error {
			return st.Use(ctx, o.Store, func(s harness.System, _ string) error { return o.round(ctx, s, m, due) })
		})
		if err != nil {
			if len(r.Maps) == 0 {
				r = nil
			}
			return r, fmt.Errorf("%s: %w", st.Name, err)
		}
		r.Maps = append(r.Maps, m)
	}
	if !slices.ContainsFunc(r.Maps, func(m *Map) bool { return len(m.Points) > 0 }) {
		return nil, cli.Usage("nothing was measured: snapshots and places need the sweep's own rfs, and --dir has no second client")
	}
	return r, nil
}

// lines returns the lines that the options ask for.
func (o Options) lines() (list []line, _ error) {
	workloads, err1 := choose("workload", o.Workloads, WorkloadNames(), workloads)
	axes, err2 := choose("axis", o.Axes, AxisNames(), axes)
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	for _, w := range workloads {
		centre := w.centre()
		centre.Size = min(centre.Size, o.MaxSize)
		for _, setting := range o.At {
			if err := centre.set(setting); err != nil {
				return nil, err
			}
		}
		for _, a := range axes {
			points := slices.DeleteFunc(a.through(centre), func(p Point) bool { return !p.possible() || p.Size > o.MaxSize })
			if len(points) > 1 && slices.Contains(points, centre) {
				list = append(list, line{a, centre, points})
			}
		}
	}
	if len(list) == 0 {
		return nil, cli.Usage("no two points are left to compare: allow more workloads, axes or sizes, or move the centre less")
	}
	return list, nil
}

// choose returns the elements of all whose names are in asked, or every element if asked is empty.
func choose[T any](kind string, asked, names []string, all []T) (list []T, _ error) {
	chosen := map[int]bool{}
	for _, name := range asked {
		i, err := indexOf(kind, name, names)
		if err != nil {
			return nil, err
		}
		chosen[i] = true
	}
	for i, v := range all {
		if chosen[i] || len(asked) == 0 {
			list = append(list, v)
		}
	}
	return list, nil
}

// sweep measures all points in a first round, and repeats the doubtful points in further rounds until none is left.
func (o Options) sweep(m *Map, lines []line, round func(due []Point) error) error {
	var due []Point
	for _, l := range lines {
		due = append(due, l.points...)
	}
	for ; len(due) > 0; due = o.doubtful(m, lines) {
		if err := round(inOrder(due)); err != nil {
			return err
		}
		m.findCliffs(lines, o.ByCounts)
	}
	return nil
}

// inOrder removes duplicate points and sorts the rest by Place. Points under a user quota come last, because setting
// the quota changes the cluster permanently.
func inOrder(points []Point) (list []Point) {
	for _, place := range []string{plain, inJob, userQuota} {
		for _, p := range points {
			if p.Place == place && !slices.Contains(list, p) {
				list = append(list, p)
			}
		}
	}
	return list
}

// round measures points on a file system that has just started, and adds them to its map.
func (o Options) round(ctx context.Context, s harness.System, m *Map, due []Point) (err error) {
	b, err := newBed(ctx, s)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.worker.stop()) }()
	doing := "measuring"
	if len(m.Points) > 0 {
		doing = "confirming"
	}
	due = slices.DeleteFunc(due, func(p Point) bool { return !b.has(p) })
	var shown time.Time
	for i, p := range due {
		if time.Since(shown) > 10*time.Second {
			fmt.Fprintf(o.Progress, "%s: %s point %d of %d (%s)\n", m.System, doing, i+1, len(due), p.Workload)
			shown = time.Now()
		}
		res, err := b.measure(ctx, p)
		if err != nil {
			return fmt.Errorf("%s at %s: %w", p.Workload, p.Settings(), err)
		}
		if res != nil {
			m.add(res)
		}
	}
	return nil
}

// doubtful returns the points that need another measurement: the expensive side of each cliff, because noise may have
// caused the cliff, and the centres, because a noisy time there would hide many cliffs.
func (o Options) doubtful(m *Map, lines []line) (list []Point) {
	for _, l := range lines {
		if !o.ByCounts {
			list = append(list, l.centre)
		}
	}
	for _, c := range m.Cliffs {
		list = append(list, c.top.Point)
	}
	return slices.DeleteFunc(list, func(p Point) bool { return m.at(p) == nil || m.at(p).Rounds >= o.Rounds })
}

// at returns the result of a point, or nil if it was not measured.
func (m *Map) at(p Point) *Result {
	if i := slices.IndexFunc(m.Points, func(r *Result) bool { return r.Point == p }); i >= 0 {
		return m.Points[i]
	}
	return nil
}

func (m *Map) add(res *Result) {
	least := m.at(res.Point)
	if least == nil {
		least, m.Points = res, append(m.Points, res)
	}
	least.Rounds++
	for _, c := range costs {
		*c.of(least) = min(*c.of(least), *c.of(res))
	}
}
