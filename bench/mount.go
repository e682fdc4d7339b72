package bench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

// MountOptions say how much Mount measures.
type MountOptions struct {
	Rounds   int           // number of times that each file system runs all jobs
	MiB      int           // data that the sequential jobs write and read
	Files    int           // number of files to create, stat and unlink; also the number of small files
	Clients  []int         // numbers of clients that read the small files at once, a pair of jobs for each
	Limit    time.Duration // time limit of each of these steps, and of each random job
	Dir      string        // the folder for the data of all file systems; empty: memory
	Space    bool          // rfs is measured in the space of a job, with limits on bytes and files
	Only     []string      // measure only file systems whose name has one of these words; none: all
	Jobs     []string      // run only jobs whose name has one of these words; none: all
	Profile  string        // path for a CPU profile of this process during the last job; empty: none
	Progress io.Writer     // gets a line for each measurement

	// Delay holds each reply of the servers back during a job, for up to 500 ms. If it is set, only rfs is measured, and
	// the measurements have RoundTrips and UnderWay.
	Delay time.Duration
}

// Usage counts the resources that processes have used so far.
type Usage = harness.Usage

// OwnUsage returns the usage of this process.
func OwnUsage() (Usage, error) { return harness.OwnUsage() }

// Work counts the operations and bytes of a job, and its time.
type Work struct {
	Ops   int64         `json:"ops"`
	Bytes int64         `json:"bytes"` // 0 if the job measures operations
	Time  time.Duration `json:"ns"`
}

// A Measurement is one job on one file system in one round.
type Measurement struct {
	Round  int    `json:"round"`
	System string `json:"system"`
	Job    string `json:"job"`
	Work
	Usage   // of the file system's processes
	Traffic // of rfs only

	// These are set only with MountOptions.Delay.
	RoundTrips int64 `json:"serial_round_trips,omitempty"`   // the longest chain of requests that followed each other
	UnderWay   int64 `json:"most_bytes_under_way,omitempty"` // payload to and from targets, with parity
}

// A job loads the file system that is mounted on dirs, one for each client.
type job struct {
	name string
	run  func(ctx context.Context, dirs ...string) (Work, error)
	// remount mounts the file system anew before the job, so that the job reads nothing from a client's cache.
	remount bool
	// background is the longest delay before the file system starts the background work that the job has caused. For
	// example, rfs folds a stripe's overlays after it has been idle for 5 s.
	background time.Duration
	clients    int    // 0: one
	needs      string // the job that makes its files, or reads them first
	dirs       bool   // it makes directories, which null FUSE does not have
}

// freeAfter is the time after a rename within which rfs begins to delete the replaced file. The client keeps that open
// for 2 s, the leader asks for a flush within 2 s, and the targets flush within 5 s.
const freeAfter = 10 * time.Second

// ioThreads is the number of threads of the random jobs.
const ioThreads = 16

func (o MountOptions) jobs() (list []job) {
	for _, n := range []int{1, 4} {
		args := fio{"--bs=1M", fmt.Sprintf("--size=%dM", o.MiB/n), fmt.Sprintf("--numjobs=%d", n), "--end_fsync=1",
			fmt.Sprintf("--filename_format=seq%d.$jobnum", n)}
		list = append(list,
			job{name: fmt.Sprintf("write 1 MiB x%d", n), run: append(args, "--rw=write").bytes},
			job{name: fmt.Sprintf("read 1 MiB x%d", n), run: append(args, "--rw=read").bytes, remount: true})
	}
	args := fio{"--bs=4k", "--filename=seq1.0", fmt.Sprintf("--size=%dM", o.MiB), fmt.Sprintf("--numjobs=%d", ioThreads),
		"--time_based", fmt.Sprintf("--runtime=%d", max(1, int(o.Limit.Seconds()))), "--norandommap"}
	list = append(list, job{name: fmt.Sprintf("random read 4 KiB x%d", ioThreads), run: append(args, "--rw=randread", "--direct=1").ops, remount: true})
	n := &workers{count: o.Files, procs: 4, limit: o.Limit}
	for _, step := range []string{"create", "stat", "unlink"} {
		list = append(list, job{name: step + " x4", run: n.step(step), needs: "create"})
	}
	list = append(list, job{name: fmt.Sprintf("random write 4 KiB x%d", ioThreads), run: append(args, "--rw=randwrite", "--end_fsync=1").ops, background: harness.FoldAfter})
	list = slices.Concat(list, o.smallAndSharedJobs(), o.cliffJobs(), o.toolJobs())
	want := slices.Clone(o.Jobs)
	for _, j := range slices.Backward(list) {
		if len(want) > 0 && j.needs != "" && harness.HasWord(j.name, want) {
			want = append(want, j.needs)
		}
	}
	return slices.DeleteFunc(list, func(j job) bool { return !harness.HasWord(j.name, want) })
}

// smallAndSharedJobs are the jobs with small files, locks, and a file that two clients write.
func (o MountOptions) smallAndSharedJobs() []job {
	small := &workers{count: o.Files, procs: 4, limit: o.Limit}
	synced := &workers{count: o.Files, procs: 4, limit: o.Limit / 2}
	locks := &workers{count: 1 << 20, procs: 1, limit: o.Limit / 5}
	shared := &workers{count: o.MiB << 20 / recordSize, procs: 2, limit: o.Limit / 2}
	const write = "small files write x4"
	list := []job{{name: write, run: small.step("small write"), background: harness.FoldAfter}}
	twice := func(name, suffix string, clients int, first, again func(context.Context, ...string) (Work, error)) {
		list = append(list, job{name: name + suffix, run: first, clients: clients, remount: true, needs: write},
			job{name: name + " again" + suffix, run: again, clients: clients, needs: name + suffix})
	}
	twice("small files read", " x4", 1, small.step("small read"), small.step("small read"))
	list = append(list, job{name: "small files at random x4", run: small.step("small random"), remount: true, needs: write})
	twice("small files stat", " x4", 1, small.step("small stat"), small.step("small stat"))
	for _, n := range o.Clients {
		first, again := small.readByAll()
		twice("small files read", fmt.Sprintf(", %d clients", n), n, first, again)
	}
	list = append(list,
		job{name: "small files synced x4", run: synced.step("small sync"), background: harness.FoldAfter},
		job{name: "locks x1", run: locks.step("lock")},
		job{name: "locks: write 4 KiB x1", run: locks.step("write 4 KiB")})
	for _, how := range []string{"strided", "segments", "separate"} {
		list = append(list, job{name: "shared file " + how + " x2", run: inRecords(shared.step(how)), clients: 2, background: harness.FoldAfter})
	}
	return list
}

// bare names the file system that the others store their data on.
func (o MountOptions) bare() string {
	if o.Dir == "" {
		return "tmpfs"
	}
	return "local disk"
}

// Mount runs the same jobs on each file system in turn, round after round, so that
// other load on the machine slows all of them alike.
func Mount(ctx context.Context, o MountOptions) (out []Measurement, err error) {
	if slices.ContainsFunc(o.Clients, func(n int) bool { return n < 1 }) {
		return nil, fmt.Errorf("%v clients: want at least one: %w", o.Clients, rfs.ErrInvalid)
	}
	systems, err := o.systems()
	if err != nil {
		return nil, err
	}
	if len(o.jobs()) == 0 {
		var names []string
		for _, j := range (MountOptions{Clients: o.Clients}).jobs() {
			names = append(names, j.name)
		}
		return nil, fmt.Errorf("no job has one of the words %q in its name; the jobs are %s: %w", o.Jobs, strings.Join(names, ", "), rfs.ErrInvalid)
	}
	if o.Rounds < 1 {
		return nil, cli.Usage("--rounds %d: want at least 1", o.Rounds)
	}
	for round, s := range harness.Rounds(o.Rounds, systems) {
		report := func(m Measurement) {
			m.Round, m.System = round, s.Name
			fmt.Fprintf(o.Progress, "%-14s %-34s %s%s\n", m.System, m.Job, m.text(), m.counts())
			out = append(out, m)
		}
		err := s.Use(ctx, o.Dir, func(sys harness.System, _ string) error { return o.runJobs(ctx, sys, report) })
		if err != nil {
			return out, fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	return out, nil
}

// systems returns the file systems to measure.
func (o MountOptions) systems() ([]harness.Starter, error) {
	if o.Delay != 0 {
		return harness.Delayed(o.Space, o.Delay, o.Only)
	}
	all := []harness.Starter{{Name: o.bare(), Start: harness.NewBare}, {Name: "null FUSE", Start: newNull}, harness.RFS(o.Space)}
	return harness.Only(append(all, harness.Peers(o.Progress)...), o.Only)
}

// runJobs runs all jobs on one file system.
func (o MountOptions) runJobs(ctx context.Context, s harness.System, report func(Measurement)) (err error) {
	var dirs []string
	_, flat := s.(*null)
	jobs := slices.DeleteFunc(o.jobs(), func(j job) bool { return flat && j.dirs })
	for i, j := range jobs {
		if clients := max(j.clients, 1); j.remount || len(dirs) != clients {
			if dirs, err = harness.Remount(ctx, s, clients); err != nil {
				return err
			}
		}
		if i == len(jobs)-1 && o.Profile != "" {
			stop, err := profile(o.Profile)
			if err != nil {
				return err
			}
			defer stop()
		}
		traffic := harness.CountsOf(s)
		before, err := s.Usage()
		if err != nil {
			return err
		}
		harness.LagOf(s).Start()
		w, err := j.run(ctx, dirs...)
		delayed := harness.LagOf(s).Stop()
		if err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
		after, err := harness.WaitIdle(ctx, s, j.background)
		if err != nil {
			return err
		}
		report(Measurement{
			Job: j.name, Work: w, Usage: after.Minus(before), Traffic: trafficSince(s, traffic),
			RoundTrips: delayed.RoundTrips, UnderWay: delayed.UnderWay,
		})
	}
	return nil
}

func profile(path string) (stop func(), err error) {
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	return func() { pprof.StopCPUProfile(); _ = f.Close() }, pprof.StartCPUProfile(f)
}

// text returns the rate, and the CPU time per GiB or per operation.
func (m Measurement) text() string {
	if m.Time == 0 { // the file system has not run the job
		return ""
	}
	if m.Bytes > 0 {
		return fmt.Sprintf("%7.3f GB/s %6.2f s/GiB", rate(m.Bytes, m.Time), perGiB(m.CPU, m.Bytes))
	}
	return fmt.Sprintf("%7.0f /s %8.0f us   ", float64(m.Ops)/m.Time.Seconds(), m.CPU.Seconds()*1e6/float64(m.Ops))
}

// MountTable prints a row for each job and a column for each file system. A cell shows the median round.
func MountTable(w io.Writer, list []Measurement) {
	systems := harness.GroupBy(list, func(m Measurement) string { return m.System })
	header := []any{"job"}
	for _, s := range systems {
		header = append(header, text.AlignRight.Apply(s[0].System, 26))
	}
	t := harness.NewTable(w, header...)
	for _, j := range harness.GroupBy(list, func(m Measurement) string { return m.Job }) {
		row := []any{j[0].Job}
		for _, s := range systems {
			rounds := roundsOf(list, j[0].Job, s[0].System)
			row = append(row, harness.MedianRound(rounds, Measurement.speed, Measurement.plus).text())
		}
		t.Add(row...)
	}
	t.Print("Beside each rate: CPU time of the file system's processes, per GiB or per operation, with their background work afterwards.\n(tmpfs and a local disk have no processes: their callers spend the time.)")
}

// speed returns the bytes a second, or the operations if the job counts no bytes.
func (m Measurement) speed() float64 {
	return cmp.Or(float64(m.Bytes), float64(m.Ops)) / m.Time.Seconds()
}

// plus adds the work and the usage of another round.
func (m Measurement) plus(n Measurement) Measurement {
	m.Work, m.Usage = Work{m.Ops + n.Ops, m.Bytes + n.Bytes, m.Time + n.Time}, m.Usage.Plus(n.Usage)
	return m
}

// roundsOf returns the measurements of one job on one system.
func roundsOf(list []Measurement, job, system string) []Measurement {
	return slices.DeleteFunc(slices.Clone(list), func(m Measurement) bool { return m.Job != job || m.System != system })
}
