package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs/bench/internal/harness"
	"rfs/internal/host"
)

// workers are processes that run a step on many files or on parts of one file, as mdtest does. They are spread over
// the mount points in turn.
type workers struct {
	count, procs int           // count is the total number of files or other parts
	limit        time.Duration // time limit of each step; a slow file system gets less done in it
	made         []int         // parts that each process made
}

// NamesWorker is the subcommand of rfs-bench that runs one such process. Its arguments are the
// step, the directory, the worker's number, the number of files and the limit. It prints a workDone.
const NamesWorker = harness.Worker

type workDone = harness.WorkDone

// A task is one process's work in a step. do is called for each part, and the optional end after the last part.
type task struct {
	do  func(i int) error
	end func() error
}

// A rank is one worker process: its directory, its number, and the number of parts (files, records or MiB) that it
// handles.
type rank struct {
	dir          string
	worker, most int
}

// named returns the path of part i.
func (p rank) named(kind string, i int) string {
	return filepath.Join(p.dir, fmt.Sprintf("%s%d.%d", kind, p.worker, i))
}

// steps maps the name of each step to the function that prepares its task.
var steps = map[string]func(rank) (task, error){
	"create": eachFile(func(path string) error {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
		if err != nil {
			return err
		}
		return f.Close()
	}),
	"stat": eachFile(func(path string) error {
		var st syscall.Stat_t
		return syscall.Stat(path, &st)
	}),
	"unlink":         eachFile(syscall.Unlink),
	"small write":    writeSmall(false, smallSize),
	"small sync":     writeSmall(true, smallSize),
	"block sync":     writeSmall(true, func(int) int { return 4096 }),
	"small read":     func(p rank) (task, error) { return p.readListed(fmt.Sprintf("small%d.", p.worker)) },
	"small stat":     statSmall,
	"small all":      func(p rank) (task, error) { return p.readListed("small") }, // reads all workers' files
	"small random":   readAtRandom,
	"result new":     writeResults(""),
	"result over":    writeResults(""),
	"result replace": writeResults(".new"),
	"hard make":      makeHard,
	"hard remove":    removeHard,
	"easy make":      apart(makeHard),
	"easy remove":    apart(removeHard),
	"tree make":      makeTree,
	"log":            writeLog,
	"floor write":    writeFloor,
	"floor read":     readFloor,
	"stream write":   streamStep(os.O_WRONLY|os.O_CREATE, false, (*stream).write),
	"stream read":    streamStep(os.O_RDONLY, false, (*stream).read),
	"random read":    streamStep(os.O_RDONLY, false, (*stream).lone),
	"ring write":     streamStep(os.O_WRONLY|os.O_CREATE, true, (*stream).write),
	"ring read":      streamStep(os.O_RDONLY, true, (*stream).read),
	"ring random":    streamStep(os.O_RDONLY, true, (*stream).lone),
	"ring deep":      streamStep(os.O_RDONLY, true, (*stream).deep),
	"ring wide":      streamStep(os.O_RDONLY, true, (*stream).wide),
	"lock":           lockFile,
	"write 4 KiB":    writeBlocks,
	"strided":        writeRecords(func(p rank, i int) (string, int) { return "shared", 2*i + p.worker }),
	"segments":       writeRecords(func(p rank, i int) (string, int) { return "shared", p.worker*p.most + i }),
	"separate":       writeRecords(func(p rank, i int) (string, int) { return fmt.Sprint("separate", p.worker), i }),
}

func eachFile(do func(path string) error) func(rank) (task, error) {
	return func(p rank) (task, error) { return task{do: func(i int) error { return do(p.named("f", i)) }}, nil }
}

// makes reports whether a step creates its parts. The other steps use the parts that an earlier step has created.
func makes(step string) bool {
	return !slices.Contains([]string{"stat", "unlink", "small read", "small random", "small stat", "small all", "result over", "result replace", "hard remove", "easy remove"}, step)
}

// step returns the job in which all processes carry out a step.
func (n *workers) step(step string) func(context.Context, ...string) (Work, error) {
	return func(ctx context.Context, dirs ...string) (out Work, err error) {
		if makes(step) {
			n.made = slices.Repeat([]int{n.count / n.procs}, n.procs)
		}
		work := make([]workDone, n.procs)
		g, ctx := errgroup.WithContext(ctx)
		for i := range work {
			g.Go(func() (err error) {
				work[i], err = n.worker(ctx, step, dirs[i%len(dirs)], i)
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return out, err
		}
		for i, w := range work {
			if makes(step) || step == "small all" {
				n.made[i] = w.Done
			}
		}
		out.Ops, out.Time = harness.Total(work)
		return out, nil
	}
}

func (n *workers) worker(ctx context.Context, step, dir string, i int) (w workDone, err error) {
	return harness.Work(ctx, step, dir, i, n.made[i], n.limit)
}

// WorkNames does the work of a NamesWorker.
func WorkNames(args []string) (any, error) {
	start := steps[args[0]]
	worker, err1 := strconv.Atoi(args[2])
	n, err2 := strconv.Atoi(args[3])
	limit, err3 := time.ParseDuration(args[4])
	if start == nil {
		err1 = fmt.Errorf("no such step: %s", args[0])
	}
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	t, err := start(rank{args[1], worker, n})
	if err != nil {
		return nil, err
	}
	before, _ := host.ProcessCPU() // the second call reports the error
	w := workDone{Start: time.Now()}
	for w.Done < n && (w.Done == 0 || time.Since(w.Start) < limit) {
		if err := t.do(w.Done); err != nil {
			return nil, err
		}
		w.Done++
	}
	if t.end != nil {
		err = t.end()
	}
	after, cpuErr := host.ProcessCPU()
	w.End, w.CPU = time.Now(), after-before
	return w, errors.Join(err, cpuErr)
}
