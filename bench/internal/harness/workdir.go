package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A Workdir is the temporary directory of a benchmark, and owns the servers, mounts and namespaces that it starts.
// Command and Run may be called from several goroutines at once.
type Workdir struct {
	Dir  string // an absolute path
	env  []string
	undo []func() error
}

// NewWorkdir makes a directory below parent, or below os.TempDir if parent is empty. Its commands look for programs in
// programDirs before PATH.
func NewWorkdir(parent string, programDirs ...string) (*Workdir, error) {
	parent, err := filepath.Abs(cmp.Or(parent, os.TempDir()))
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "rfs-bench-")
	if err != nil {
		return nil, err
	}
	w := &Workdir{Dir: dir}
	w.Setenv("PATH", strings.Join(slices.Concat(programDirs, []string{os.Getenv("PATH"), "/usr/sbin", "/sbin"}), ":"))
	return w, nil
}

// Path returns a path below the directory.
func (w *Workdir) Path(names ...string) string { return filepath.Join(w.Dir, filepath.Join(names...)) }

// Setenv sets an environment variable for later commands.
func (w *Workdir) Setenv(name, value string) { w.env = append(w.env, name+"="+value) }

// Command returns a command that runs a shell script in the directory. The script stops at its first failure.
func (w *Workdir) Command(ctx context.Context, n Netns, script string) *exec.Cmd {
	c := n.command(ctx, "sh", "-ec", script)
	c.Dir, c.Env = w.Dir, append(os.Environ(), w.env...)
	return c
}

// Run runs a Command. Its error includes the script's output.
func (w *Workdir) Run(ctx context.Context, n Netns, script string) error {
	return runCommand(ctx, script, w.Command(ctx, n, script))
}

// Serve starts a server that Close stops. The name is for its log file and for errors.
func (w *Workdir) Serve(name string, cmd *exec.Cmd) (*Server, error) {
	s, err := startServer(w.Dir, name, cmd)
	if err == nil {
		w.OnClose(s.Stop)
	}
	return s, err
}

// StartCluster starts a cluster in the directory. Later commands use it, and Close stops it.
func (w *Workdir) StartCluster(ctx context.Context, o ClusterOptions) (*Cluster, error) {
	c, err := StartCluster(ctx, w.Dir, o)
	if err == nil {
		w.OnClose(c.Close)
		w.Setenv("RFS_CONFIG", c.ConfigFile)
	}
	return c, err
}

// Mount runs `rfs mount` on a subdirectory, and waits until it is mounted. The shell expands the flags.
func (w *Workdir) Mount(ctx context.Context, n Netns, name string, flags ...string) (*Server, error) {
	point := w.Path(name)
	if err := os.MkdirAll(point, 0o755); err != nil {
		return nil, err
	}
	w.OnClose(func() error {
		_ = unix.Unmount(point, unix.MNT_DETACH) // it is still mounted only if its process was killed
		return nil
	})
	script := fmt.Sprintf("exec rfs mount %s %s", strings.Join(flags, " "), name)
	s, err := w.Serve("mount-"+name, w.Command(context.WithoutCancel(ctx), n, script))
	if err != nil {
		return nil, err
	}
	return s, s.Await(ctx, func() error {
		var inner, outer unix.Stat_t
		if err := errors.Join(unix.Stat(point, &inner), unix.Stat(w.Dir, &outer)); err != nil || inner.Dev != outer.Dev {
			return err
		}
		return errors.New("nothing is mounted")
	})
}

// OnClose registers a function for Stop or Close to call. The functions run in reverse order of registration.
func (w *Workdir) OnClose(undo func() error) { w.undo = append(w.undo, undo) }

// Stop ends everything that was started, but leaves the files.
func (w *Workdir) Stop() (err error) {
	for _, undo := range slices.Backward(w.undo) {
		err = errors.Join(err, undo())
	}
	w.undo = nil
	return err
}

// Close ends everything that was started, and removes the directory.
func (w *Workdir) Close() error { return errors.Join(w.Stop(), os.RemoveAll(w.Dir)) }
