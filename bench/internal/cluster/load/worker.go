package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs/bench/internal/cluster/crew"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/version"
	"rfs/internal/vfs"
)

// A Worker is the crew.Worker of a node.
type Worker struct {
	Node string

	index   int // this node's index in join.Nodes
	join    Join
	runs    []string // the run's directory in each measured directory
	onRFS   bool     // runs[0] is on rfs
	own     []string // the directories of its ranks in the newest set
	cluster cluster
	team    atomic.Pointer[team] // of the phase under way
}

// Do carries out an order.
func (w *Worker) Do(ctx context.Context, o Order) (any, error) {
	switch {
	case o.Join != nil:
		return w.joinRun(*o.Join)
	case o.Make && w.index == 0:
		return nil, makeDirs(w.runs, "", "is it yours to write?")
	case o.Enter:
		w.cluster.dir, w.cluster.name = w.runs[0], nodeDir(w.index)
		return nil, makeDirs(w.runs, w.cluster.name, "all nodes must share the file system; to measure a node's own disk, run there without --nodes")
	case o.Describe && w.index == 0 && w.onRFS:
		c, err := w.cluster.describe(ctx, w.join.Config)
		if err != nil {
			c = Cluster{Why: err.Error()}
		}
		return c, nil
	case o.Space && w.index == 0:
		return w.fileSystems()
	case o.Connect != nil:
		return w.cluster.connect(ctx, w.join.Config, *o.Connect)
	case o.Dial != nil:
		return nil, w.cluster.dial(ctx, *o.Dial)
	case o.Prepare != nil:
		return nil, w.prepare(ctx, o.Prepare)
	case o.Go != nil:
		return w.team.Load().run(ctx, *o.Go)
	case o.Collect:
		s, err := w.team.Swap(nil).collect()
		s.Disks, w.cluster.disks = w.cluster.disks, nil
		return s, err
	case o.Mount:
		if p, err := (&control.Client{Answered: func() {}}).Open(w.runs[0], true); err == nil {
			defer p.Close()
			l, _ := p.Links()
			return l, nil
		}
	}
	return nil, nil
}

// Progress returns what the ranks have done in this phase.
func (w *Worker) Progress() crew.Progress {
	if t := w.team.Load(); t != nil {
		return t.progress()
	}
	return crew.Progress{}
}

func (w *Worker) joinRun(j Join) (h Host, err error) {
	if v := version.Get().String(); v != j.Version {
		return h, cli.Usage("it has rfs-bench %s, and the run %s: install the same on all nodes, or name one on a shared file system with --program", v, j.Version)
	}
	if j.Config, err = filepath.Abs(cmp.Or(j.Config, os.Getenv("RFS_CONFIG"), config.ClientPath)); err != nil {
		return h, err
	}
	w.index, w.join = slices.Index(j.Nodes, w.Node), j
	for _, dir := range j.Dirs {
		w.runs = append(w.runs, filepath.Join(strings.ReplaceAll(dir, "{node}", w.Node), j.Name))
	}
	list, err := w.fileSystems()
	w.onRFS = err == nil && list[0].Type == "rfs"
	return Host{runtime.NumCPU(), vfs.OS.BootID(), list}, err
}

func (w *Worker) fileSystems() (list []FileSystem, err error) {
	for _, run := range w.runs {
		dir := filepath.Dir(run)
		var fs unix.Statfs_t
		var st unix.Stat_t
		if err := unix.Statfs(dir+"/", &fs); err != nil {
			return nil, cli.Usage("%s: %w: want a directory that exists on all nodes", dir, err)
		}
		if err := unix.Stat(dir, &st); err != nil {
			return nil, &os.PathError{Op: "stat", Path: dir, Err: err}
		}
		f := FileSystem{Bytes: int64(fs.Bavail) * fs.Frsize, Files: int64(min(fs.Ffree, 1<<62))}
		if fs.Files == 0 {
			f.Files = -1
		}
		view, _ := host.ViewOf(host.MountTable, st.Dev) // without a mount table the type stays empty
		f.Type = strings.TrimPrefix(view.Type, "fuse.")
		list = append(list, f)
	}
	return list, nil
}

func makeDirs(parents []string, name, hint string) error {
	for _, dir := range parents {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			return fmt.Errorf("%w: %s", err, hint)
		}
	}
	return nil
}

func nodeDir(node int) string { return fmt.Sprint("n", node) }

// prepare makes the tasks of a phase and their directories, outside the measured time.
func (w *Worker) prepare(ctx context.Context, p *Phase) error {
	if t := w.team.Swap(nil); t != nil { // left over from a failed phase
		t.end()
	}
	var tasks []task
	var err error
	f, onFiles := fileTasks[p.Kind]
	inMemory := p.Kind == Copy || p.Kind == Checksum || p.Kind == Encode
	switch {
	case w.index >= p.Nodes:
	case onFiles:
		tasks, err = w.fileRanks(p, f)
	case inMemory:
		debug.FreeOSMemory() // so that the ranks get new pages
		tasks, err = memoryTasks(p)
	default:
		tasks, err = w.cluster.tasks(ctx, p, w.index)
	}
	w.team.Store(newTeam(tasks, p.Steps, onFiles || inMemory))
	return err
}

// Close removes the run's files. Each node removes its own files first, and then everything that is left, including
// the files of a worker that died. If a node is still writing, the others get ENOTEMPTY. They ignore it, because that
// node removes the rest later.
func (w *Worker) Close() error {
	if t := w.team.Swap(nil); t != nil {
		t.end()
	}
	errs := []error{w.cluster.close()}
	_ = parallel.Each(w.own, 16, os.RemoveAll)
	for _, run := range w.runs {
		var err error
		for range 3 {
			if err = os.RemoveAll(run); err == nil {
				break
			}
		}
		if !errors.Is(err, unix.ENOTEMPTY) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
