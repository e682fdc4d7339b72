// Package disk measures the storage engine on one drive: rfs-bench disk.
//
// A run fills a table. Each row is a load, and yields a few figures. Each column is something that takes the load:
//
//	fio        the drive alone (fio.go)
//	stores     one chunkstore for each number of shards and each format, first new and then aged (store.go, storerows.go)
//	cluster    an embedded cluster with all of its targets and replicas on the drive (cluster.go)
//
// Reads, writes and flushes are those that the kernel counts for the block device (device.go). They therefore include
// the journal of the local file system and all background work, but also the I/O of other programs.
package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
	"rfs/internal/vfs"
)

const (
	block = 4096
	mib   = 1 << 20
)

// Options say what Measure runs, and at which sizes.
type Options struct {
	Dir       string        // on the drive; Measure works in a new directory below it
	Only      []string      // some of Names; none: all rows
	Shards    []int         // a store is filled with each of these numbers of shards
	ShardSize int64         // bytes in each shard of a large file
	Formats   []int         // of the stores
	Rounds    int           // of purging and filling, which age a store; 0: only new stores are measured
	NoPayload bool          // the stores keep no payload (hollow.go)
	MiB       int           // length of a stream, and of the cluster's large file
	Time      time.Duration // of each load that measures a rate of operations
	Settle    time.Duration // background work counts for at least this long after a load
	Progress  io.Writer     // gets a line for each step and each figure
}

// A row is a load on a store or on a cluster.
type row[T any] struct {
	name    string
	measure func(T, context.Context) error
}

// Names returns the words that Options.Only accepts: the two groups of rows, each followed by its rows.
func Names() []string {
	return slices.Concat(namesOf("store", storeRows), namesOf("cluster", clusterRows), []string{rebuildRow})
}

func namesOf[T any](group string, rows []row[T]) []string {
	names := []string{group}
	for _, r := range rows {
		names = append(names, r.name)
	}
	return names
}

// wants reports whether a row is chosen, and can run with these options.
func (o Options) wants(group, name string) bool {
	if o.NoPayload && (group != "store" || slices.Contains(payloadRows, name)) {
		return false
	}
	return len(o.Only) == 0 || slices.Contains(o.Only, group) || slices.Contains(o.Only, name)
}

func chosen[T any](o Options, group string, rows []row[T]) []row[T] {
	return slices.DeleteFunc(slices.Clone(rows), func(r row[T]) bool { return !o.wants(group, r.name) })
}

// A run is one call of Measure.
type run struct {
	Options
	harness.Sheet[Column]
	work   *harness.Workdir
	device device
	hasFio bool
	report Report
}

// Measure runs the chosen rows, and removes all that it has made.
func (o Options) Measure(ctx context.Context) (_ Report, err error) {
	if err := o.check(); err != nil {
		return Report{}, err
	}
	r := &run{Options: o, Sheet: harness.Sheet[Column]{Log: o.Progress}}
	if r.work, err = harness.NewWorkdir(o.Dir); err != nil {
		return Report{}, err
	}
	defer func() { err = errors.Join(err, r.work.Close()) }()
	_, err = exec.LookPath("fio")
	if r.hasFio = err == nil; !r.hasFio {
		r.note("fio is not installed, so its column and the row %s are left out.", rebuildRow)
	}
	if err := r.findDevice(); err != nil {
		return Report{}, err
	}
	steps := []func(context.Context) error{r.watchOthers, r.measureFio, r.measureStores, r.measureCluster, r.measureRebuild}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return Report{}, err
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
		if o.NoPayload && !slices.Contains(namesOf("store", chosen(o, "store", storeRows)), name) {
			return cli.Usage("--only %s needs payload: leave out --no-payload", name)
		}
	}
	switch {
	case len(o.Shards) == 0 || slices.Min(o.Shards) < 100 || slices.Max(o.Shards) > 1e9:
		return cli.Usage("--shards: want numbers from 100 to 1000000000")
	case o.ShardSize < block || o.ShardSize > mib || o.ShardSize%block != 0:
		return cli.Usage("--shard-size: want a multiple of 4KiB, up to 1MiB")
	case len(o.Formats) == 0 || slices.Min(o.Formats) < 1 || slices.Max(o.Formats) > 2:
		return cli.Usage("--formats: want 1, 2 or 1,2")
	case o.MiB < stripe/mib || o.MiB > 1<<30:
		return cli.Usage("--mib %d: want %d to %d", o.MiB, stripe/mib, 1<<30)
	case o.Rounds < 0 || o.Settle < 0:
		return cli.Usage("--rounds and --settle cannot be negative")
	case o.Time < time.Millisecond:
		return cli.Usage("--time %v: want at least 1ms", o.Time)
	}
	return o.checkSpace()
}

// checkSpace refuses a run that would fill the drive. The stores and the clusters exist one after the other.
func (o Options) checkSpace() error {
	if info, err := os.Stat(o.Dir); err != nil {
		return err
	} else if !info.IsDir() {
		return cli.Usage("%s is no directory: name one on a file system of the drive", o.Dir)
	}
	u, err := vfs.OS.Usage(o.Dir)
	if err != nil {
		return err
	}
	var need int64
	if len(chosen(o, "store", storeRows)) > 0 {
		need = o.storeSpace()
	}
	if len(chosen(o, "cluster", clusterRows)) > 0 {
		need = max(need, targets*o.targetCapacity())
	}
	if o.wants("cluster", rebuildRow) {
		need = max(need, o.rebuildSpace())
	}
	if need > u.Avail {
		return fmt.Errorf("%s has %s free, and the run needs %s: lower --shards, --shard-size or --mib, or use --no-payload",
			o.Dir, cli.Bytes(u.Avail), cli.Bytes(need))
	}
	return nil
}

// measureRows runs rows on the subject of one column.
func measureRows[T any](ctx context.Context, r *run, column Column, subject T, rows []row[T]) error {
	for _, x := range rows {
		r.Row, r.Column = x.name, column
		if err := x.measure(subject, ctx); err != nil {
			return fmt.Errorf("%v: %s: %w", column, x.name, err)
		}
	}
	return context.Cause(ctx)
}

// note records something that the reader of the figures must know.
func (r *run) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.report.Notes, text) {
		r.report.Notes = append(r.report.Notes, text)
		fmt.Fprintln(r.Progress, text)
	}
}
