package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/bench/internal/harness"
)

// RingOptions say how much Measure measures of a mount's ring.
type RingOptions struct {
	Rounds   int           // number of times that all jobs run
	MiB      int           // data that the sequential jobs write and read
	Limit    time.Duration // time limit of each random job
	Progress io.Writer     // gets a line for each measurement
}

// A ringJob is one step of one process.
type ringJob struct {
	job, way string
	step     string
	ops      int // operations in each iteration of the step; 0 if an iteration moves one MiB
}

const (
	writeJob, readJob, loneJob, deepJob = "write 1 MiB", "read 1 MiB", "4 KiB at random, alone", "4 KiB at random, 128 under way"
	floorWay, fuseWay, ringWay          = "floor", "FUSE", "ring"
	ringDepth                           = 128
)

// Measure runs the same jobs through FUSE and through a ring, and measures their floors. The usage includes the
// process that makes the load.
func (o RingOptions) Measure(ctx context.Context) (out []Measurement, err error) {
	if o.Rounds < 1 || o.MiB < 1 || o.Limit <= 0 {
		return nil, fmt.Errorf("%d rounds of %d MiB and %v: want more than 0 of each: %w", o.Rounds, o.MiB, o.Limit, rfs.ErrInvalid)
	}
	systems := []struct {
		start func(context.Context, string) (harness.System, error)
		jobs  []ringJob
	}{
		{harness.NewBare, []ringJob{{writeJob, floorWay, "floor write", 0}, {readJob, floorWay, "floor read", 0}}},
		{newNull, []ringJob{{"", "", "stream write", 0}, {loneJob, floorWay, "random read", 1}}},
		{harness.RFS(false).Start, []ringJob{{writeJob, fuseWay, "stream write", 0}, {readJob, fuseWay, "stream read", 0}, {loneJob, fuseWay, "random read", 1}}},
		{harness.RFS(false).Start, []ringJob{{writeJob, ringWay, "ring write", 0}, {readJob, ringWay, "ring read", 0}, {loneJob, ringWay, "ring random", 1}, {deepJob, ringWay, "ring deep", ringDepth / 2}}},
	}
	for round, s := range harness.Rounds(o.Rounds, systems) {
		err := harness.Starter{Start: s.start}.Use(ctx, "", func(sys harness.System, dir string) error {
			for _, j := range s.jobs {
				m, err := o.run(ctx, sys, dir, j)
				if err != nil {
					return fmt.Errorf("%s: %w", j.step, err)
				}
				if m.Round = round; j.job != "" {
					fmt.Fprintf(o.Progress, "%-6s %-31s %s\n", m.System, m.Job, m.text())
					out = append(out, m)
				}
			}
			return nil
		})
		if err != nil {
			return out, err
		}
	}
	return out, nil
}

// run runs a job on a new mount.
func (o RingOptions) run(ctx context.Context, s harness.System, dir string, j ringJob) (m Measurement, err error) {
	if err = s.Unmount(); err == nil && j.job == writeJob {
		err = warm(dir, 2*o.MiB)
	}
	if err != nil {
		return m, err
	}
	dirs, err := s.Mount(ctx, 1)
	if err != nil {
		return m, err
	}
	before, err := harness.WaitIdle(ctx, s, 0)
	if err != nil {
		return m, err
	}
	n := workers{limit: time.Hour, made: []int{o.MiB}}
	if j.ops > 0 {
		n = workers{limit: o.Limit, made: []int{1 << 30}}
	}
	// The baseline runs on one processor, because waking another triples a request's cost.
	if _, lone := s.(*null); lone {
		undo, err := oneProcessor()
		if err != nil {
			return m, err
		}
		defer undo()
	}
	done, err := n.worker(ctx, j.step, dirs[0], 0)
	if err != nil {
		return m, err
	}
	after, err := harness.WaitIdle(ctx, s, 0)
	m = Measurement{System: j.way, Job: j.job, Work: Work{Ops: int64(done.Done * max(j.ops, 1)), Time: done.End.Sub(done.Start)}, Usage: after.Minus(before)}
	if m.CPU += done.CPU; j.ops == 0 {
		m.Bytes = m.Ops << 20
	}
	return m, err
}

// oneProcessor keeps this process, and those that it starts, on one processor until undo is called.
func oneProcessor() (undo func(), err error) {
	var all, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &all); err != nil {
		return nil, err
	}
	for cpu := 0; one.Count() == 0; cpu++ {
		if all.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	move := func(to *unix.CPUSet) {
		threads, _ := procfs.AllThreads(os.Getpid()) // without /proc, OwnUsage reports the error
		for _, t := range threads {
			_ = unix.SchedSetaffinity(t.PID, to) // the thread may have exited
		}
	}
	move(&one)
	return func() { move(&all) }, nil
}

// warm touches memory and frees it again. In a virtual machine the first use of a page costs several times as much as
// a copy into it.
func warm(dir string, mib int) error {
	f, err := os.CreateTemp(dir, "")
	for b := make([]byte, 1<<20); mib > 0 && err == nil; mib-- {
		_, err = f.Write(b)
	}
	if f == nil {
		return err
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

// RingTable prints, for each job and access path, the round with the median CPU time per operation.
func RingTable(w io.Writer, list []Measurement) {
	cost := func(m Measurement) float64 { return m.CPU.Seconds() / float64(m.Ops) }
	median := func(job, way string) Measurement { return harness.Median(roundsOf(list, job, way), cost) }
	t := harness.NewTable(w, "job", floorWay, fuseWay, ringWay, "ring / floor")
	for _, job := range []string{writeJob, readJob, loneJob, deepJob} {
		floor, ring := cmp.Or(median(job, floorWay), median(loneJob, floorWay)), median(job, ringWay)
		t.Add(job, floor.text(), median(job, fuseWay).text(), ring.text(), fmt.Sprintf("%.2f", cost(ring)/cost(floor)))
	}
	t.Print("Beside each rate: CPU time of the program, the mount and the cluster. The floor of 1 MiB is the copies, checksums, parity and\nstore that the design needs; that of 4 KiB is one request of a FUSE file system that stores nothing, on one processor.")
}
