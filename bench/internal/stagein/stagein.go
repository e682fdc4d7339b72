// Package stagein is `rfs-bench stage`. It counts the bytes that the targets write for the first stage-in of a data
// set, for a repeated one, and for several at once. The jobs use two mounts, a and b, of an embedded cluster.
package stagein

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
)

// Options say how much Measure measures.
type Options struct {
	MiB      int    // size of the data set that is one file
	Files    int    // number of files of 4 KiB in the other data set
	Jobs     int    // number of jobs that stage in at the same time
	Command  string // path of rfs
	Dir      string // for the sources, the cluster's data and the mounts
	Progress io.Writer
}

// A Row is the stage-in of a data set by one or several jobs.
type Row struct {
	Set     string        `json:"data_set"`
	Who     string        `json:"stage_in"`
	Bytes   int64         `json:"bytes"`   // of all copies
	Written int64         `json:"written"` // by the targets, with parity
	Time    time.Duration `json:"ns"`
}

// Table prints the rows.
func Table(w io.Writer, rows []Row) {
	t := harness.NewTable(w, "data set", "stage-in", "size of all copies", "written by the targets", "time")
	for _, r := range rows {
		t.Add(r.Set, r.Who, cli.Bytes(r.Bytes), cli.Bytes(r.Written), harness.Rounded(r.Time))
	}
	t.Print()
}

// A site is the cluster with its mounts.
type site struct {
	Options
	work    *harness.Workdir
	cluster *harness.Cluster
}

// Measure stages both data sets in.
func (o Options) Measure(ctx context.Context) (_ []Row, err error) {
	work, err := harness.NewWorkdir(o.Dir, filepath.Dir(o.Command))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	c, err := work.StartCluster(ctx, harness.ClusterOptions{})
	if err != nil {
		return nil, err
	}
	if err := work.Run(ctx, harness.Here, "rfs stock set --keep 1d"); err != nil {
		return nil, err
	}
	for _, name := range []string{"a", "b"} {
		if _, err := work.Mount(ctx, harness.Here, name); err != nil {
			return nil, err
		}
	}
	s := &site{o, work, c}
	large, err := s.dataSet(ctx, fmt.Sprintf("one file of %d MiB", o.MiB), 1, int64(o.MiB)<<20)
	if err != nil {
		return nil, err
	}
	small, err := s.dataSet(ctx, fmt.Sprintf("%d files of 4 KiB", o.Files), o.Files, 4096)
	return append(large, small...), err
}

// dataSet measures the three kinds of stage-in with files of the given size.
func (s *site) dataSet(ctx context.Context, name string, files int, size int64) (rows []Row, _ error) {
	for first, x := range []struct {
		who   string
		jobs  int
		isNew bool
	}{
		{"the first", 1, true},
		{"the second, after the first job's end", 1, false},
		{fmt.Sprintf("the first, by %d jobs at once", s.Jobs), s.Jobs, true},
	} {
		if x.isNew {
			if err := s.makeSource(files, size); err != nil {
				return nil, err
			}
		}
		r := Row{Set: name, Who: x.who, Bytes: int64(x.jobs*files) * size}
		if err := s.stageIn(ctx, &r, first, x.jobs); err != nil {
			return nil, err
		}
		rows = append(rows, r)
		fmt.Fprintf(s.Progress, "%s, %s: %s written\n", r.Set, r.Who, cli.Bytes(r.Written))
	}
	return rows, nil
}

// makeSource replaces the source by files with new, random bytes.
func (s *site) makeSource(files int, size int64) error {
	const filesInDir = 1000
	top := s.work.Path("source")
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

// stageIn runs jobs, numbered from first, that stage the source in at the same time. They alternate between the two
// mounts. Afterwards it compares their copies with the source, and ends the jobs.
func (s *site) stageIn(ctx context.Context, r *Row, first, jobs int) error {
	all := func(line string) error {
		return parallel.For(jobs, jobs, func(i int) error {
			return s.work.Run(ctx, harness.Here, fmt.Sprintf("job=%d; export RFS_JOB_DIR=$PWD/%c/jobs/$job RFS_STAGING=1; %s", first+i, "ab"[(first+i)%2], line))
		})
	}
	if err := all("rfs job create $job --owner $(id -u):$(id -g)"); err != nil {
		return err
	}
	before, began := harness.CountsOf(s.cluster).Written, time.Now()
	if err := all("rfs job stage-in -q $job source data"); err != nil {
		return err
	}
	r.Time, r.Written = time.Since(began), harness.CountsOf(s.cluster).Written-before
	return all("diff -r source $RFS_JOB_DIR/data && rfs job end $job")
}
