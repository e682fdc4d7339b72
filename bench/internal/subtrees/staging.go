package subtrees

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/observe/metrics"
)

// A Staged is the stage-in of a data set by one or several jobs.
type Staged struct {
	Set     string        `json:"data_set"`
	Who     string        `json:"stage_in"`
	Bytes   int64         `json:"bytes"`   // of all copies
	Written int64         `json:"written"` // by the targets, with parity
	Time    time.Duration `json:"ns"`
}

// StagingTable prints what MeasureStaging has returned.
func StagingTable(w io.Writer, rows []Staged) {
	t := cli.Table(w, "data set", "stage-in", "staged", "targets wrote", "takes")
	for _, r := range rows {
		t.AppendRow([]any{r.Set, r.Who, cli.Bytes(r.Bytes), cli.Bytes(r.Written), rounded(r.Time)})
	}
	t.Render()
}

// MeasureStaging counts the payload of stage-ins of one file of o.MiB, and of o.Files small ones. jobs is how many stage in at the same time.
func (o Options) MeasureStaging(ctx context.Context, jobs int) (rows []Staged, err error) {
	s := &site{Options: o, ctx: ctx}
	dataSet := func(name string, files int, size int64) func() error {
		return func() error {
			for _, x := range []struct {
				who         string
				first, jobs int
				isNew       bool
			}{{"the first", 0, 1, true}, {"the second, after the first job's end", 1, 1, false}, {fmt.Sprintf("the first, by %d jobs at once", jobs), 2, jobs, true}} {
				if x.isNew {
					if err := s.makeSource(files, size); err != nil {
						return err
					}
				}
				r := Staged{Set: name, Who: x.who, Bytes: int64(x.jobs*files) * size}
				if err := s.stageIn(&r, x.first, x.jobs); err != nil {
					return err
				}
				rows = append(rows, r)
				fmt.Fprintf(s.Progress, "%s, %s: %s written\n", r.Set, r.Who, cli.Bytes(r.Written))
			}
			return nil
		}
	}
	keep := func() error {
		_, err := s.run("rfs stock set --keep 1d")
		return err
	}
	err = s.measure(keep, dataSet(fmt.Sprintf("one file of %d MiB", o.MiB), 1, int64(o.MiB)*mib), dataSet(fmt.Sprintf("%d files of 4 KiB", o.Files), o.Files, 4096))
	return rows, err
}

// makeSource replaces the source by files with new, random bytes.
func (s *site) makeSource(files int, size int64) error {
	top := filepath.Join(s.Dir, "source")
	err := os.RemoveAll(top)
	for i := 0; i < files && err == nil; i++ {
		dir := filepath.Join(top, fmt.Sprint(i/filesInDir))
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		var f *os.File
		if f, err = os.Create(filepath.Join(dir, fmt.Sprint(i))); err == nil {
			_, err = io.CopyN(f, rand.Reader, size)
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// stageIn has jobs stage the source in at the same time, by turns on the two mounts. It compares their copies with the source, and ends the jobs.
func (s *site) stageIn(r *Staged, first, jobs int) error {
	all := func(line string) error {
		return parallel.For(jobs, jobs, func(i int) error {
			_, err := s.run(fmt.Sprintf("job=%d; export RFS_JOB_DIR=$PWD/%c/jobs/$job RFS_STAGING=1; %s", first+i, "ab"[(first+i)%2], line))
			return err
		})
	}
	if err := all("rfs job create $job --owner $(id -u):$(id -g)"); err != nil {
		return err
	}
	before, began := targetsWrote(), time.Now()
	if err := all("rfs job stage-in -q $job source data"); err != nil {
		return err
	}
	r.Time, r.Written = time.Since(began), targetsWrote()-before
	return all("diff -r source $RFS_JOB_DIR/data && rfs job end $job")
}

// targetsWrote returns the bytes of all shards that the targets of this process have stored.
func targetsWrote() (sum int64) {
	families, _ := metrics.Registry.Gather() // after an error it still has all that could be gathered
	for _, f := range families {
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				if f.GetName() == "rfs_target_io_bytes_total" && l.GetValue() == "write" {
					sum += int64(m.GetCounter().GetValue())
				}
			}
		}
	}
	return sum
}
