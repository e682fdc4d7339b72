// Package programs is `rfs-bench programs`. It runs real programs on rfs in the space of a job, and on other file
// systems.
//
// A program is a file of python/programs, which calls a library or starts a command. It has up to three functions.
// Each runs in a process of its own and on another mount than the one before:
//
//	prepare   makes the input
//	run       is measured, without the start of Python and its imports
//	check     reads what run has written
//
// The steps use fixed seeds, and compute a checksum of their results. All run on tmpfs first, and must produce the
// same checksums on every other file system. The time on tmpfs is the program's own, which no file system can reduce.
package programs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

// reference names the file system whose results are taken as right.
const reference = "tmpfs"

// Options say what Measure measures.
type Options struct {
	Programs []string      // run only programs whose name has one of these words; none: all
	Scale    float64       // multiplies the sizes of inputs and the numbers of operations
	Rounds   int           // number of times that each file system runs all programs
	Dirs     []string      // directories to run in; none: rfs and its peers are started
	Only     []string      // start only file systems whose name has one of these words; none: all
	Stores   string        // the directory for their stores; empty: memory
	Settle   time.Duration // minimum time to keep counting the background work of rfs after writes
	Progress io.Writer     // gets a line for each run
}

// A Run is one program on one file system in one round.
type Run struct {
	Round    int              `json:"round"`
	System   string           `json:"system"`
	Program  string           `json:"program"`
	Time     time.Duration    `json:"ns"`
	CPU      time.Duration    `json:"cpu_ns,omitempty"` // of the file system's processes
	Used     int64            `json:"used_bytes"`       // bytes that the program wanted to read and write
	Counts   harness.Counts   `json:"counts,omitzero"`
	Requests map[string]int64 `json:"fuse_requests_by_op,omitempty"`
}

// A candidate is a file system, and the directory below which it starts.
type candidate struct {
	harness.Starter
	parent string
}

// Measure runs the programs on each file system in turn, round after round.
func (o Options) Measure(ctx context.Context) (r Report, err error) {
	names, err := named(o.Programs)
	if err != nil {
		return r, err
	}
	candidates, err := o.candidates()
	if err != nil {
		return r, err
	}
	work, err := harness.NewWorkdir("")
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	programs, missing, err := o.install(ctx, work.Dir, names)
	if err != nil {
		return r, err
	}
	var runs []Run
	for round, at := range harness.Rounds(o.Rounds, candidates) {
		note := func(run Run) {
			run.Round, run.System = round, at.Name
			fmt.Fprintf(o.Progress, "%-14s %-16s %7.3f s\n", run.System, run.Program, run.Time.Seconds())
			runs = append(runs, run)
		}
		err := at.Use(ctx, at.parent, func(s harness.System, _ string) error { return o.runAll(ctx, s, programs, note) })
		if err != nil {
			return r, fmt.Errorf("%s: %w", at.Name, err)
		}
	}
	return Report{Scale: o.Scale, Runs: runs, Missing: missing, Verdict: judge(runs)}, nil
}

// candidates returns the reference, the file system that is judged, and its peers.
func (o Options) candidates() ([]candidate, error) {
	list := []candidate{{Starter: harness.Starter{Name: reference, Start: harness.NewBare}}}
	for _, dir := range o.Dirs {
		list = append(list, candidate{harness.Starter{Name: dir, Start: harness.NewBare}, dir})
	}
	if len(o.Dirs) == 0 {
		systems, err := harness.Only(append([]harness.Starter{harness.RFS(true)}, harness.Peers(o.Progress)...), o.Only)
		if err != nil {
			return nil, cli.Usage("--only: %v", err)
		}
		for _, s := range systems {
			list = append(list, candidate{s, o.Stores})
		}
	}
	return list, nil
}

// install copies the scripts to home. It returns the programs that can run, and what each of the others lacks.
func (o Options) install(ctx context.Context, home string, names []string) (list []*installed, missing map[string]string, _ error) {
	if err := os.CopyFS(home, scripts); err != nil {
		return nil, nil, err
	}
	missing = map[string]string{}
	for _, name := range names {
		p := &installed{name: name, home: home, scale: o.Scale, sums: map[string]uint32{}}
		switch lacks, err := p.findPython(ctx); {
		case err != nil:
			return nil, nil, err
		case lacks != "":
			missing[name] = lacks
			fmt.Fprintf(o.Progress, "%s is left out: it needs %s\n", name, lacks)
		default:
			list = append(list, p)
		}
	}
	if len(list) == 0 {
		return nil, nil, fmt.Errorf("no program can run; install %s: %w", missing[names[0]], rfs.ErrNotFound)
	}
	return list, missing, nil
}

// runAll prepares, measures and checks the programs on one file system.
func (o Options) runAll(ctx context.Context, s harness.System, programs []*installed, note func(Run)) error {
	if err := stepAll(ctx, s, programs, "prepare"); err != nil {
		return err
	}
	if _, err := o.settle(ctx, s, harness.Counts{}); err != nil {
		return err
	}
	for _, p := range programs {
		run, err := o.run(ctx, s, p)
		if err != nil {
			return err
		}
		note(run)
	}
	return stepAll(ctx, s, programs, "check")
}

// stepAll carries out a step of each program on a new mount.
func stepAll(ctx context.Context, s harness.System, programs []*installed, step string) error {
	dir, err := uncached(ctx, s, ".")
	if err != nil {
		return err
	}
	for _, p := range programs {
		if _, err := p.step(ctx, step, dir); err != nil {
			return err
		}
	}
	return nil
}

// run measures a program on a new mount.
func (o Options) run(ctx context.Context, s harness.System, p *installed) (Run, error) {
	dir, err := uncached(ctx, s, p.name)
	if err != nil {
		return Run{}, err
	}
	counts := harness.CountsOf(s)
	before, err := s.Usage()
	if err != nil {
		return Run{}, err
	}
	done, err := p.step(ctx, "run", dir)
	if err != nil {
		return Run{}, err
	}
	after, err := o.settle(ctx, s, counts)
	return Run{
		Program: p.name, Time: done.Time, Used: done.Used, CPU: after.CPU - before.CPU,
		Counts: harness.CountsOf(s).Since(counts), Requests: harness.RequestsOf(s),
	}, err
}

// uncached remounts the file system, and returns the mount point. A plain directory cannot be remounted, so its files
// below sub are dropped from the page cache instead.
func uncached(ctx context.Context, s harness.System, sub string) (string, error) {
	if given, ok := s.(harness.Bare); ok {
		return given.Dir, harness.EachFileIn(filepath.Join(given.Dir, sub), harness.DropPages)
	}
	dirs, err := harness.Remount(ctx, s, 1)
	if err != nil {
		return "", err
	}
	return dirs[0], nil
}

// settle waits for the system's background work, and returns its usage at that point. It waits for at least o.Settle
// if there were writes after the counts in since were taken.
func (o Options) settle(ctx context.Context, s harness.System, since harness.Counts) (harness.Usage, error) {
	if _, given := s.(harness.Bare); given {
		return s.Usage()
	}
	usage, err := harness.WaitIdle(ctx, s, 0)
	if err != nil || o.Settle == 0 || harness.CountsOf(s).Since(since).Writes == 0 {
		return usage, err
	}
	return harness.WaitIdle(ctx, s, o.Settle)
}
