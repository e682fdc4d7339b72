package bench

import (
	"fmt"
	"os"
	"syscall"
)

// hardSize is the size of the files that mdtest makes in its hard mode.
const hardSize = 3901

// cliffJobs returns the jobs that tend to be much slower than similar ones: checkpoints of 64 ranks, overwriting the
// files of an earlier run, and several clients in one directory.
func (o MountOptions) cliffJobs() []job {
	const ranks, first, made = 64, "rerun: new files x4", "one directory: make x4"
	args := fio{"--bs=1M", fmt.Sprintf("--size=%dM", max(o.MiB/ranks, 1)), fmt.Sprintf("--numjobs=%d", ranks), "--end_fsync=1", "--filename_format=rank.$jobnum"}
	again := &workers{count: o.Files, procs: 4, limit: o.Limit}
	crowd := &workers{count: o.Files, procs: 4, limit: o.Limit}
	list := []job{
		{name: "checkpoints: write x64", run: append(args, "--rw=write").bytes},
		{name: "checkpoints: read x64", run: append(args, "--rw=read").bytes, remount: true, needs: "checkpoints: write"},
		{name: first, run: again.step("result new"), remount: true},
		{name: "rerun: O_TRUNC x4", run: again.step("result over"), remount: true, needs: first},
		{name: "rerun: rename x4", run: again.step("result replace"), remount: true, needs: first, background: freeAfter},
		{name: made, run: crowd.step("hard make"), clients: 2},
		{name: "one directory: remove x4", run: crowd.step("hard remove"), clients: 2, needs: made},
	}
	for _, n := range o.Clients {
		for _, where := range [][2]string{{"one directory", "hard"}, {"a directory each", "easy"}} {
			ranks, made := &workers{count: o.Files, procs: n, limit: o.Limit}, fmt.Sprintf("%d clients in %s: make", n, where[0])
			list = append(list, job{name: made, run: ranks.step(where[1] + " make"), clients: n, remount: true, dirs: true},
				job{name: fmt.Sprintf("%d clients in %s: remove", n, where[0]), run: ranks.step(where[1] + " remove"), clients: n, dirs: true, needs: made})
		}
	}
	return list
}

// apart wraps a step so that each process runs it in its own subdirectory.
func apart(start func(rank) (task, error)) func(rank) (task, error) {
	return func(p rank) (task, error) {
		p.dir = p.named("rank", 0)
		if err := os.MkdirAll(p.dir, 0o755); err != nil {
			return task{}, err
		}
		return start(p)
	}
}

// writeResults creates or overwrites small files. If suffix is set, it writes each file under a temporary name with
// that suffix, and then renames it.
func writeResults(suffix string) func(rank) (task, error) {
	return func(p rank) (task, error) {
		b := make([]byte, 64e3)
		return task{do: func(i int) error {
			name := p.named("result", i)
			err := os.WriteFile(name+suffix, b[:smallSize(i)], 0o644)
			if err == nil && suffix != "" {
				err = syscall.Rename(name+suffix, name)
			}
			return err
		}}, nil
	}
}

func makeHard(p rank) (task, error) {
	b := make([]byte, hardSize)
	return task{do: func(i int) error { return os.WriteFile(p.named("hard", i), b, 0o644) }}, nil
}

func removeHard(p rank) (task, error) {
	return task{do: func(i int) error { return syscall.Unlink(p.named("hard", i)) }}, nil
}
