// Package subtrees is `rfs-bench past`. It measures what scans and clones gain, and what the trash, the stream of changes and snapshots cost, each beside the
// same work without. It runs the commands that users run, on two mounts of an embedded cluster. `rfs-bench stage` uses the same site (staging.go).
package subtrees

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/client"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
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
	t := cli.Table(w, "what", "takes", "beside", "which takes", "ratio")
	for _, r := range rows {
		if row := []any{r.Name, rounded(r.Time), "", "", ""}; r.Base == 0 {
			t.AppendRow(row)
		} else {
			t.AppendRow(append(row[:2], r.Against, rounded(r.Base), fmt.Sprintf("%.3g", float64(r.Time)/float64(r.Base))))
		}
	}
	t.Render()
}

func rounded(d time.Duration) time.Duration {
	unit := time.Microsecond
	for d > 1000*unit {
		unit *= 10
	}
	return d.Round(unit)
}

// A site is the cluster with its mounts.
type site struct {
	Options
	ctx  context.Context
	fs   *client.FS
	conn *node.Cluster
	rows []Row
}

// Measure runs all measurements.
func (o Options) Measure(ctx context.Context) ([]Row, error) {
	s := &site{Options: o, ctx: ctx}
	err := s.measure(s.fill, s.scans, s.disturbance, s.jobs, s.latency, s.clones, s.snapshots)
	return s.rows, err
}

// measure starts the cluster, calls prepare, mounts the cluster as a and b, and takes the steps.
func (s *site) measure(prepare func() error, steps ...func() error) (err error) {
	ctx, o := s.ctx, s.Options
	if s.Dir, err = os.MkdirTemp(o.Dir, "rfs-past-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.Dir)) }()
	dev, err := node.Dev(ctx, node.DevOptions{Dir: filepath.Join(s.Dir, "cluster")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if _, err = config.WriteClient(s.Dir, dev.ClientConfig()); err != nil {
		return err
	}
	if s.conn, err = dev.Connect(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.conn.Close()) }()
	if err := prepare(); err != nil {
		return err
	}
	for _, point := range []string{"a", "b"} {
		if _, err := s.run("mkdir " + point + " && rfs mount -o log=$PWD/" + point + ".log --background " + point); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, s.command(context.WithoutCancel(ctx), "rfs umount "+point).Run()) }()
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) command(ctx context.Context, line string) *exec.Cmd {
	c := exec.CommandContext(ctx, "sh", "-c", line)
	c.Dir, c.Env = s.Dir, append(os.Environ(), "RFS_CONFIG="+filepath.Join(s.Dir, "client.toml"), "PATH="+filepath.Dir(s.Command)+":"+os.Getenv("PATH"))
	return c
}

// run returns how long a line of the shell takes.
func (s *site) run(line string) (time.Duration, error) {
	began := time.Now()
	if out, err := s.command(s.ctx, line).CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return time.Since(began), nil
}

func (s *site) add(r Row) {
	s.rows = append(s.rows, r)
	fmt.Fprintf(s.Progress, "%s: %v\n", r.Name, rounded(r.Time))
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

// bySize needs the attributes of each file.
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
		s.add(Row{x.name, quantile(all, 0.5), "`find -size` on a new mount", base})
	}
	return nil
}

// disturbance compares the time of a query with and without scans. A mount would answer from its cache.
func (s *site) disturbance() error {
	var all [2][]time.Duration
	for i := range 2 * s.Rounds {
		ctx, stop := context.WithTimeout(s.ctx, 2*time.Second)
		var scans errgroup.Group
		scans.Go(func() (err error) {
			for i%2 == 1 && ctx.Err() == nil && err == nil {
				_, err = s.run(bySize)
			}
			return err
		})
		var err error
		for err == nil && pause.For(ctx, time.Millisecond) {
			began := time.Now()
			_, err = s.conn.Meta.Getattr(s.ctx, rfs.RootInode)
			all[i%2] = append(all[i%2], time.Since(began))
		}
		if stop(); errors.Join(err, scans.Wait()) != nil {
			return errors.Join(err, scans.Wait())
		}
	}
	s.add(Row{"a client's query during scans, p99", quantile(all[1], 0.99), "no scan", quantile(all[0], 0.99)})
	return nil
}

func quantile(all []time.Duration, q float64) time.Duration {
	slices.Sort(all)
	return all[int(q*float64(len(all)-1))]
}

// jobs copies a tree of small files and removes it, by turns in a plain directory, in one with a watch, and in one with a trash.
func (s *site) jobs() error {
	for i := range max(s.Files/100, 1) {
		dir := filepath.Join(s.Dir, "source", fmt.Sprint(i/100))
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), make([]byte, 4096), 0o644)); err != nil {
			return err
		}
	}
	if _, err := s.run("mkdir a/0 a/1 a/2 && rfs quota set /0 /1 /2 && rfs trash set /2 --keep 1d"); err != nil {
		return err
	}
	var copies, removals [3][]time.Duration
	for i := range 3 * s.Rounds {
		dir, stop := i%3, func() {}
		if dir == 1 {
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
		pause.For(s.ctx, 2*time.Second) // the targets delete
	}
	s.add(Row{"`cp -r` of small files that another mount watches", quantile(copies[1], 0.5), "no watch", quantile(copies[0], 0.5)})
	s.add(Row{"`rm -r` into the trash", quantile(removals[2], 0.5), "no trash", quantile(removals[0], 0.5)})
	return nil
}

// watch returns the lines of a watch on the second mount, once it has begun.
func (s *site) watch(flags ...string) (_ *bufio.Reader, stop func(), err error) {
	ctx, cancel := context.WithCancel(s.ctx)
	c := s.command(ctx, "exec rfs watch --local -r b/1 2>&1 "+strings.Join(flags, " "))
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
		if err := os.WriteFile(filepath.Join(s.Dir, "a/1", fmt.Sprint(i)), []byte("x"), 0o644); err != nil {
			return err
		}
		began := time.Now()
		if _, err := lines.ReadString('\n'); err != nil {
			return err
		}
		all = append(all, time.Since(began))
	}
	s.add(Row{Name: "from the close of a small file to its event, median", Time: quantile(all, 0.5)})
	s.add(Row{Name: "the same, p99", Time: quantile(all, 0.99)})
	return nil
}
