// Package demo is `rfs demo`. It starts and mounts an embedded cluster, and runs these steps:
//
//	copy a tree and a big file -> verify -> stop two of seven targets -> verify, write more -> start them again
package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"rfs/bench"
	"rfs/cmd/internal/mountd"
	"rfs/internal/cli"
	"rfs/node"
)

// Options are the flags of the demo.
type Options struct {
	Source  string // the tree to copy; default: one of defaultSources
	Dir     string // for the cluster's data; default: memory if there is enough, else the disk
	MiB     int64  // size of the big file
	Workers int    // files that are copied at once
	JSON    bool
}

// maxWaiting limits how far the demo raises GOMAXPROCS for its workers.
const maxWaiting = 256

// Run runs the demo. It removes everything that it made, even if a step fails.
func (o *Options) Run(ctx context.Context, out io.Writer, verbose bool) (err error) {
	tree, err := o.scan()
	if err != nil {
		return err
	}
	big := o.MiB << 20
	need := 3*tree.Bytes + 2*big + 2<<30 // shards, and the space of Pebble and half-full extents
	base, err := workDir(o.Dir, need)
	if err != nil {
		return err
	}
	tmp, err := os.MkdirTemp(base, "rfs-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()

	run := bench.NewRun(os.Stderr)
	var d *node.DevCluster
	err = do(ctx, run, "start 3 replicas, 7 targets", 0, 0, func(ctx context.Context, _ bench.Progress) (err error) {
		d, err = node.Dev(ctx, node.DevOptions{Dir: filepath.Join(tmp, "c"), Log: mountd.DevLog(verbose)})
		return err
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	point := filepath.Join(tmp, "mnt")
	if err := os.Mkdir(point, 0o755); err != nil {
		return err
	}
	m, err := mountd.MountDev(ctx, d, point, mountd.DevLog(verbose))
	if err != nil {
		return err
	}
	// An interrupt must also end a phase that waits in a system call on the mount.
	stop := context.AfterFunc(ctx, func() { _ = m.ForceUnmount() })
	defer func() {
		stop()
		err = errors.Join(err, m.ForceUnmount(), m.Files.End())
		if ctx.Err() != nil {
			err = ctx.Err() // the other errors follow from it
		}
	}()
	fmt.Fprintf(run.Out, "mounted on %s; the cluster's data is in %s\n", point, filepath.Join(tmp, "c"))
	fmt.Fprintf(run.Out, "the source tree is %s\n", tree.Root)

	warm(ctx, tree)
	if err := o.phases(ctx, run, d, tree, point, big); err != nil {
		return err
	}
	if o.JSON {
		return cli.JSON(out, run.Phases)
	}
	run.Out = out
	run.Table()
	return nil
}

// phases runs the steps that the table shows.
func (o *Options) phases(ctx context.Context, run *bench.Run, d *node.DevCluster, tree *bench.Tree, point string, big int64) error {
	n, copied, file := len(tree.Files), filepath.Join(point, "tree"), filepath.Join(point, "big")
	first, more := newBigFile(file, big, 1), newBigFile(file+"2", big/4, 2)
	verify := func(ctx context.Context, p bench.Progress) error { return tree.Verify(ctx, copied, o.Workers, p) }
	processors := runtime.GOMAXPROCS(0)
	defer runtime.GOMAXPROCS(processors)
	for _, s := range []struct {
		name  string
		files int
		bytes int64
		do    func(context.Context, bench.Progress) error
	}{
		{"copy the source tree", n, tree.Bytes, func(ctx context.Context, p bench.Progress) error {
			return tree.Copy(ctx, copied, o.Workers, p)
		}},
		{"write one big file", 1, big, first.write},
		{"verify the source tree", n, tree.Bytes, verify},
		{"verify the big file", 1, big, first.verify},
		{"stop two targets, until noticed", 0, 0, func(ctx context.Context, _ bench.Progress) error { return stopTwo(ctx, d) }},
		{"verify the tree, two of seven lost", n, tree.Bytes, verify},
		{"verify the big file, two lost", 1, big, first.verify},
		{"write more, two lost", 1, more.size, more.write},
		{"verify that too", 1, more.size, more.verify},
		{"start them again, until in sync", 0, 0, func(ctx context.Context, _ bench.Progress) error { return startAgain(ctx, d) }},
	} {
		// A worker that blocks in a system call on the mount keeps its Go processor until the runtime's monitor thread
		// reclaims it, a millisecond or more later. This process also has to answer the call, so it needs one extra
		// processor per worker. Any more would only spin.
		runtime.GOMAXPROCS(processors + min(max(o.Workers, 1), s.files, maxWaiting))
		if err := do(ctx, run, s.name, s.files, s.bytes, s.do); err != nil {
			return err
		}
	}
	return nil
}

// stopped lists the targets that the demo stops. In slots that contain both, the seventh target replaces one of them,
// so that the slot is writable again (placement.Relieve).
var stopped = [...]int{1, 4}

func stopTwo(ctx context.Context, d *node.DevCluster) error {
	for _, i := range stopped {
		if err := d.StopTarget(i); err != nil {
			return err
		}
	}
	return d.WaitUp(ctx, 7-len(stopped))
}

func startAgain(ctx context.Context, d *node.DevCluster) error {
	for _, i := range stopped {
		if err := d.StartTarget(ctx, i); err != nil {
			return err
		}
	}
	return d.WaitSynced(ctx)
}

// warm reads a tree into the page cache, so that its copy does not measure the local disk. The copy reports any error.
func warm(ctx context.Context, t *bench.Tree) {
	if t.Bytes > available()/4 {
		return
	}
	for i := 0; i < len(t.Files) && ctx.Err() == nil; i++ {
		if f, err := os.Open(filepath.Join(t.Root, t.Files[i].Path)); err == nil {
			_, _ = io.Copy(io.Discard, f)
			_ = f.Close()
		}
	}
}

// workDir returns the directory for the cluster's data: in memory if there is enough, else on the disk.
func workDir(dir string, need int64) (string, error) {
	if dir != "" {
		return dir, nil
	}
	if free("/dev/shm") > need && available() > need+2<<30 {
		return "/dev/shm", nil
	}
	if tmp := os.TempDir(); free(tmp) > need {
		return tmp, nil
	}
	return "", fmt.Errorf("demo: neither /dev/shm nor %s has %s free: name a directory with --dir, or a smaller --mib and --source", os.TempDir(), cli.Bytes(need))
}

func free(dir string) int64 {
	var st syscall.Statfs_t
	if syscall.Statfs(dir, &st) != nil {
		return 0
	}
	return int64(st.Bavail) * st.Bsize
}

// available returns the memory that is available without swapping, in bytes.
func available() int64 {
	b, _ := os.ReadFile("/proc/meminfo") // on an error, assume that no memory is available
	for line := range strings.Lines(string(b)) {
		var kib int64
		if n, _ := fmt.Sscanf(line, "MemAvailable: %d kB", &kib); n == 1 {
			return kib << 10
		}
	}
	return 0
}
