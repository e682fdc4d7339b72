// Package site measures what thousands of clients cost a cluster, and what one job can do to other users: rfs-bench
// site.
//
//	this process ---orders---> workers ======> 3 replicas and a server    the bed (bed.go)
//	  |            (crowd.go)  (worker.go,      ^
//	  |                         loads.go)       |
//	  |-- the quiet user (quiet.go) ------------'
//	  |         '----------------------------> a second cluster           the control, which has no load
//	  '-- a server and its clients on verbs/sim (fabric.go)
//
// The daemons are processes, so the kernel counts their CPU time and memory, and they can be those of another release.
// The clients are those of a mount, without FUSE. They run in workers, because one process may not have enough
// descriptors for them, and because the quiet user must not wait in the same Go scheduler as the storm.
//
// A run fills a table. Each row is a load (costs.go, quiet.go, limit.go, overload.go). Each column is a new bed, which
// takes the rows one after the other.
package site

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/child"
	"rfs/internal/cli"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30
)

// Options say what Measure runs, and at which sizes.
type Options struct {
	Dir      string        // Measure works in new directories below it; empty: os.TempDir
	Only     []string      // some of Names; none: all rows
	Clients  []int         // a site is measured with each of these numbers of clients
	Busy     int           // at most so many of them take part in a start, a storm or a limit
	Links    int           // TCP connections from a client to each daemon
	Time     time.Duration // of each load that measures a rate
	Overload time.Duration // of the overload
	Beside   string        // a directory with the rfsd of another release; may be empty
	Progress io.Writer     // gets a line for each figure
}

// A row is a load on a bed.
type row struct {
	name    string
	measure func(*bed, context.Context) error
}

// rows end with those that could affect later ones: reservations stay for a while, and an overload may end sessions.
var rows = []row{
	{"idle", (*bed).idle},
	{"commands", (*bed).commands},
	{"changes", (*bed).changes},
	{"start", (*bed).jobStart},
	{"stats", storm{loadStat, 4, "stats a second", 1}.measure},
	{"creates", storm{loadCreate, 1, "files a second", 1}.measure},
	{"syncs", storm{loadSync, 1, "syncs a second", 1}.measure},
	{"streams", storm{loadStream, 1, "MB/s", 1e6}.measure},
	{"limit", (*bed).limits},
	{"quota", (*bed).quota},
	{"overload", (*bed).overload},
}

// fabricRow needs no bed.
const fabricRow = "fabric"

// Names returns the words that Options.Only accepts.
func Names() (names []string) {
	for _, r := range rows {
		names = append(names, r.name)
	}
	return append(names, fabricRow)
}

func (o Options) wants(name string) bool { return len(o.Only) == 0 || slices.Contains(o.Only, name) }

// A run is one call of Measure.
type run struct {
	Options
	harness.Sheet[Column]
	report Report
}

// Measure runs the chosen rows, and removes all that it has made.
func (o Options) Measure(ctx context.Context) (Report, error) {
	if err := o.check(); err != nil {
		return Report{}, err
	}
	r := &run{Options: o, Sheet: harness.Sheet[Column]{Log: o.Progress}}
	for _, n := range o.Clients {
		if err := r.measureSize(ctx, n); err != nil {
			return Report{}, fmt.Errorf("%v: %s: %w", r.Column, r.Row, err)
		}
	}
	r.report.Figures = r.Figures
	return r.report, nil
}

func (o Options) check() error {
	for _, name := range o.Only {
		if !slices.Contains(Names(), name) {
			return cli.Usage("--only %s: want some of %s", name, strings.Join(Names(), ", "))
		}
	}
	switch {
	case len(o.Clients) == 0 || slices.Min(o.Clients) < 1 || slices.Max(o.Clients) > 100_000:
		return cli.Usage("--clients: want numbers from 1 to 100000")
	case o.Busy < 1:
		return cli.Usage("--busy: want 1 or more")
	case o.Links < 1 || o.Links > 16:
		return cli.Usage("--links: want 1 to 16")
	case min(o.Time, o.Overload) < tick || max(o.Time, o.Overload) > 24*time.Hour:
		return cli.Usage("--time and --overload: want %v to 24h", tick)
	}
	if o.Beside != "" {
		if _, err := exec.LookPath(o.Beside + "/rfsd"); err != nil {
			return cli.Usage("--beside: want a directory with the program rfsd: %v", err)
		}
	}
	return nil
}

// measureSize fills the columns for one number of clients.
func (r *run) measureSize(ctx context.Context, clients int) error {
	if r.Beside != "" {
		if err := r.measureBed(ctx, Column{Clients: clients, Other: true}); err != nil {
			return err
		}
	}
	if err := r.measureBed(ctx, Column{Clients: clients}); err != nil || !r.wants(fabricRow) {
		return err
	}
	r.Row = fabricRow
	return r.measureFabric(ctx)
}

func (r *run) measureBed(ctx context.Context, c Column) (err error) {
	r.Row, r.Column = "set-up", c
	chosen := slices.DeleteFunc(slices.Clone(rows), func(w row) bool { return !r.wants(w.name) })
	if len(chosen) == 0 {
		return nil
	}
	b := &bed{run: r}
	if b.work, err = harness.NewWorkdir(r.Dir); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.work.Close()) }()
	if err := b.start(ctx); err != nil {
		return err
	}
	for _, w := range chosen {
		r.Row = w.name
		if err := w.measure(b, ctx); err != nil {
			return err
		}
	}
	return nil
}

// daemon returns the path of the present column's rfsd.
func (r *run) daemon() (string, error) {
	if r.Column.Other {
		return filepath.Abs(filepath.Join(r.Beside, "rfsd"))
	}
	return child.Find("rfsd")
}

// note adds a line about the present row and column below the table.
func (r *run) note(format string, args ...any) {
	line := fmt.Sprintf("%v: %s: %s", r.Column, r.Row, fmt.Sprintf(format, args...))
	r.report.Notes = append(r.report.Notes, line)
	fmt.Fprintln(r.Progress, line)
}

func micros(d time.Duration) float64 { return float64(d) / 1e3 }
func millis(d time.Duration) float64 { return float64(d) / 1e6 }
