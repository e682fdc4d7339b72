package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"rfs/bench/internal/harness"
)

// perDir is the tree's fan-out: the files in each leaf directory, and the subdirectories in each directory of the two
// levels above.
const perDir = 8

// toolJobs returns jobs that run common tools on a tree of small files, each on a new mount, and jobs that write while
// another client watches.
func (o MountOptions) toolJobs() []job {
	const made = "tree: make x1"
	tree := &workers{count: o.Files, procs: 1, limit: o.Limit}
	list := []job{{name: made, run: tree.step("tree make"), dirs: true}}
	for _, tool := range []struct {
		name, command string
		background    time.Duration
	}{
		{"cp -r", "cp -r tree copy", 0},
		{"cp -r over the copy", "cp -r tree/. copy", 0},
		{"ls -lR", "ls -lR tree >/dev/null", 0},
		{"chmod -R", "chmod -R go-r tree", 0},
		{"sed -i", "find tree -type f -exec sed -i s/a/b/ {} +", freeAfter},
		{"rm -r", "rm -r tree", 0},
	} {
		list = append(list, job{
			name: "tree: " + tool.name, run: tree.shell(tool.command), remount: true, dirs: true, needs: made,
			background: tool.background,
		})
	}
	lines, files := &workers{count: 1 << 20, procs: 1, limit: o.Limit}, &workers{count: o.Files, procs: 1, limit: o.Limit}
	return append(list,
		job{name: "watched: a log, by nobody", run: lines.watched("log", ""), clients: 2, dirs: true},
		job{name: "watched: a log, by tail -f", run: lines.watched("log", "touch log && exec tail -f log"), clients: 2, dirs: true},
		job{name: "watched: new files, by nobody", run: files.watched("result new", ""), clients: 2, dirs: true},
		job{name: "watched: new files, by ls -l", run: files.watched("result new", "while ls -l; do sleep 0.5; done"), clients: 2, dirs: true})
}

func makeTree(p rank) (task, error) {
	b := make([]byte, 64e3)
	return task{do: func(i int) error {
		n := i / perDir
		dir := filepath.Join(p.dir, "tree", fmt.Sprint(n/perDir/perDir), fmt.Sprint(n/perDir%perDir), fmt.Sprint(n%perDir))
		if i%perDir == 0 {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
		}
		return os.WriteFile(filepath.Join(dir, fmt.Sprint("f", i)), b[:smallSize(i)], 0o644)
	}}, nil
}

// writeLog appends lines, as a program does whose output is not buffered.
func writeLog(p rank) (task, error) {
	f, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	return task{end: f.Close, do: func(i int) error {
		_, err := fmt.Fprintf(f, "step %74d\n", i)
		return err
	}}, err
}

// shell returns a job that runs a shell command. It counts one operation for each file that was created earlier.
func (n *workers) shell(line string) func(context.Context, ...string) (Work, error) {
	return func(ctx context.Context, dirs ...string) (Work, error) {
		began := time.Now()
		if out, err := harness.Shell(ctx, dirs[0], line).CombinedOutput(); err != nil {
			return Work{}, fmt.Errorf("%w: %s", err, out)
		}
		return Work{Ops: int64(n.made[0]), Time: time.Since(began)}, nil
	}
}

// watched returns a job that runs a step in a new directory, while the second client runs a shell command there.
func (n *workers) watched(step, line string) func(context.Context, ...string) (Work, error) {
	return func(ctx context.Context, dirs ...string) (Work, error) {
		dir, err := os.MkdirTemp(dirs[0], "watched")
		if err != nil {
			return Work{}, err
		}
		if line == "" {
			return n.step(step)(ctx, dir)
		}
		watcher := harness.Shell(ctx, filepath.Join(dirs[1], filepath.Base(dir)), line)
		watcher.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if err := watcher.Start(); err != nil {
			return Work{}, err
		}
		w, err := n.step(step)(ctx, dir)
		err = errors.Join(err, syscall.Kill(-watcher.Process.Pid, syscall.SIGKILL))
		_ = watcher.Wait() // it was killed
		return w, err
	}
}
