// Package subtrees is `rfs-bench past`. It measures the features that work on whole trees: what scans and clones gain,
// and what the trash, watches and snapshots cost. Each is compared with the same work without the feature. It runs the
// commands of rfs on two mounts, a and b, of an embedded cluster.
package subtrees

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/client"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// Options say how much Measure measures.
type Options struct {
	Files    int    // in the tree that is scanned; a job has a hundredth of them
	MiB      int    // of the file that is cloned
	Rounds   int    // of each scan and job
	Command  string // path of rfs
	Dir      string // for the cluster's data and the mounts
	Progress io.Writer
}

// A Row is one measurement, and the one that it is compared with.
type Row struct {
	Name    string        `json:"name"`
	Time    time.Duration `json:"ns"`
	Against string        `json:"against,omitempty"`
	Base    time.Duration `json:"against_ns,omitempty"`
}

// Table prints the rows.
func Table(w io.Writer, rows []Row) {
	t := harness.NewTable(w, "operation", "time", "baseline", "time of the baseline", "time / baseline")
	for _, r := range rows {
		if row := []any{r.Name, harness.Rounded(r.Time), "", "", ""}; r.Base == 0 {
			t.Add(row...)
		} else {
			t.Add(append(row[:2], r.Against, harness.Rounded(r.Base), fmt.Sprintf("%.3g", float64(r.Time)/float64(r.Base)))...)
		}
	}
	t.Print()
}

// A site is the cluster with its mounts.
type site struct {
	Options
	ctx  context.Context
	fs   *client.FS
	conn *node.Cluster
	work *harness.Workdir
	rows []Row
}

// Measure runs all measurements.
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
	s := &site{Options: o, ctx: ctx, work: work}
	if s.conn, err = c.Connect(); err != nil {
		return nil, err
	}
	work.OnClose(s.conn.Close)
	if err := s.fill(); err != nil {
		return nil, err
	}
	for _, name := range []string{"a", "b"} {
		if _, err := work.Mount(ctx, harness.Here, name); err != nil {
			return nil, err
		}
	}
	for _, step := range []func() error{s.scans, s.disturbance, s.jobs, s.latency, s.clones, s.snapshots} {
		if err := step(); err != nil {
			return s.rows, err
		}
	}
	return s.rows, nil
}

// run runs a shell script, and returns how long it took.
func (s *site) run(script string) (time.Duration, error) {
	began := time.Now()
	err := s.work.Run(s.ctx, harness.Here, script)
	return time.Since(began), err
}

func (s *site) add(r Row) {
	s.rows = append(s.rows, r)
	fmt.Fprintf(s.Progress, "%s: %v\n", r.Name, harness.Rounded(r.Time))
}

// filesInDir is how many files each directory of the tree has.
const filesInDir = 1000

// fill makes the tree of empty files.
func (s *site) fill() (err error) {
	fmt.Fprintf(s.Progress, "making %d files\n", s.Files)
	if s.fs, err = s.conn.Files(s.ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.fs.Close(s.ctx)) }()
	top, err := s.fs.Mkdir(s.ctx, rfs.RootInode, "tree", 0o755, 0, 0)
	if err != nil {
		return err
	}
	return parallel.For((s.Files+filesInDir-1)/filesInDir, 1, func(i int) error {
		dir, err := s.fs.Mkdir(s.ctx, top.Inode, fmt.Sprint(i), 0o755, 0, 0)
		for j := 0; j < min(filesInDir, s.Files-i*filesInDir) && err == nil; j++ {
			_, err = s.fs.Mknod(s.ctx, dir.Inode, fmt.Sprintf("file%d.dat", j), attr.MknodSpec{Mode: attr.TypeFile | 0o644})
		}
		return err
	})
}

// bySize is a scan that needs the attributes of each file.
const bySize = "rfs find /tree --size +1G"

func (s *site) scans() error {
	base, err := s.run("find a/tree -size +1G")
	if err != nil {
		return err
	}
	for _, x := range []struct {
		name, line string
		rounds     int
	}{
		{"the first `rfs find --size`", bySize, 1},
		{"`rfs find --size`, with a key", bySize, s.Rounds},
		{"`rfs find --size`, through a mount", "rfs find --local b/tree --size +1G", s.Rounds},
		{"`rfs find`, all names, through a mount", "rfs find --local b/tree > /dev/null", s.Rounds},
		{"`rfs du --by user`", "rfs du --by user /tree", s.Rounds},
	} {
		all := make([]time.Duration, x.rounds)
		for i := range all {
			if all[i], err = s.run(x.line); err != nil {
				return err
			}
		}
		s.add(Row{x.name, harness.MedianOf(all), "`find -size` on a new mount", base})
	}
	return nil
}

// disturbance compares the time of a query with and without concurrent scans. It asks the metadata service directly,
// because a mount would answer from its cache.
func (s *site) disturbance() error {
	all := map[bool][]time.Duration{}
	for _, scanning := range harness.Rounds(s.Rounds, []bool{false, true}) {
		ctx, stop := context.WithTimeout(s.ctx, 2*time.Second)
		var scans errgroup.Group
		scans.Go(func() (err error) {
			for scanning && ctx.Err() == nil && err == nil {
				_, err = s.run(bySize)
			}
			return err
		})
		var err error
		for err == nil && pause.For(ctx, time.Millisecond) {
			began := time.Now()
			_, err = s.conn.Meta.Getattr(s.ctx, rfs.RootInode)
			all[scanning] = append(all[scanning], time.Since(began))
		}
		if stop(); errors.Join(err, scans.Wait()) != nil {
			return errors.Join(err, scans.Wait())
		}
	}
	s.add(Row{"a client's query during scans, p99", p99(all[true]), "no scan", p99(all[false])})
	return nil
}

// p99 sorts the times, and returns their 99th percentile, or 0 if there are none.
func p99(all []time.Duration) time.Duration {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[(len(all)-1)*99/100]
}

// jobs copies and removes a tree of small files: in a plain directory, in a watched one, and in one with a trash.
func (s *site) jobs() error {
	for i := range max(s.Files/100, 1) {
		dir := s.work.Path("source", fmt.Sprint(i/100))
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), make([]byte, 4096), 0o644)); err != nil {
			return err
		}
	}
	if _, err := s.run("mkdir a/0 a/1 a/2 && rfs quota set /0 /1 /2 && rfs trash set /2 --keep 1d"); err != nil {
		return err
	}
	const plain, watched, withTrash = 0, 1, 2 // the names of the directories
	var copies, removals [3][]time.Duration
	for _, dir := range harness.Rounds(s.Rounds, []int{plain, watched, withTrash}) {
		stop := func() {}
		if dir == watched {
			lines, end, err := s.watch()
			if stop = end; err != nil {
				return err
			}
			go func() { _, _ = io.Copy(io.Discard, lines) }() // until the watch ends
		}
		copied, err := s.run(fmt.Sprintf("cp -r source a/%d/copy && sync a/%[1]d", dir))
		stop()
		removed, failed := s.run(fmt.Sprintf("rm -r a/%d/copy && sync a/%[1]d", dir))
		if err = errors.Join(err, failed); err != nil {
			return err
		}
		copies[dir], removals[dir] = append(copies[dir], copied), append(removals[dir], removed)
		pause.For(s.ctx, 2*time.Second) // lets the targets delete the data before the next run
	}
	s.add(Row{"`cp -r` of small files that another mount watches", harness.MedianOf(copies[watched]), "no watch", harness.MedianOf(copies[plain])})
	s.add(Row{"`rm -r` into the trash", harness.MedianOf(removals[withTrash]), "no trash", harness.MedianOf(removals[plain])})
	return nil
}

// watch returns the lines of a watch on the second mount, once it has begun.
func (s *site) watch(flags ...string) (_ *bufio.Reader, stop func(), err error) {
	ctx, cancel := context.WithCancel(s.ctx)
	c := s.work.Command(ctx, harness.Here, "exec rfs watch --local -r b/1 2>&1 "+strings.Join(flags, " "))
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		cancel()
		return nil, nil, err
	}
	lines := bufio.NewReader(out)
	_, err = lines.ReadString('\n')
	return lines, func() { cancel(); _ = c.Wait() }, err // it was killed
}

// latency measures the time from the close of a small file to its event on the other mount.
func (s *site) latency() error {
	lines, stop, err := s.watch("-e close_write")
	if err != nil {
		return err
	}
	defer stop()
	var all []time.Duration
	for i := range 20 * s.Rounds {
		if err := os.WriteFile(s.work.Path("a/1", fmt.Sprint(i)), []byte("x"), 0o644); err != nil {
			return err
		}
		began := time.Now()
		if _, err := lines.ReadString('\n'); err != nil {
			return err
		}
		all = append(all, time.Since(began))
	}
	s.add(Row{Name: "from the close of a small file to its event, median", Time: harness.MedianOf(all)})
	s.add(Row{Name: "the same, p99", Time: p99(all)})
	return nil
}
