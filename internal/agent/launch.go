package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"rfs/internal/cli"
)

// InSlurm reports whether this process is part of a Slurm job, and can start steps.
func InSlurm() bool {
	_, err := exec.LookPath("srun")
	return err == nil && os.Getenv("SLURM_JOB_ID") != ""
}

// Check validates the values of --nodes and --launch.
func Check(nodes []string, how string) error {
	for _, name := range nodes {
		if strings.HasPrefix(name, "-") { // ssh would parse it as a flag
			return cli.Usage("--nodes: %q begins with \"-\": want names of hosts", name)
		}
		if i := strings.IndexAny(name, "\"'`$&|;<>(){}*?\\#~!"); i >= 0 { // ssh gives it to a shell
			return cli.Usage("--nodes: %q has a %q: want names of hosts", name, name[i:i+1])
		}
	}
	if how != "" && !strings.Contains(how, "{node}") {
		return cli.Usage("--launch %q: want {node} where the name of the node belongs, like \"ssh {node}\"", how)
	}
	return nil
}

// A Launch says how agents are started.
type Launch struct {
	Nodes []string
	Argv  []string // the agent's command line
	// Command is the value of --launch: a command that runs another one on {node}. If it is empty, srun is used.
	Command string
	// Local starts the agents on this machine directly, and overrides Command.
	Local bool
	// Job is the Slurm job in which srun starts its step. The default is the job of this process.
	Job string
	// Detach takes the launchers off the terminal. Then ssh asks for no password, and Ctrl-C does not end it before
	// the agent has cleaned up. A detached launcher counts as exited even if a child still holds its standard output.
	Detach bool
	// Log gets the launchers' standard error instead of the Handlers. Unlike a pipe, it stays writable if this
	// process dies. It may be nil, and may be closed once Start has returned.
	Log *os.File
}

// A Launcher runs the agents of some nodes.
type Launcher struct {
	Nodes []string
	// start starts the launcher, which is killed when ctx ends. Nothing is written to the streams after wait has
	// returned.
	start func(ctx context.Context, stdout, stderr io.Writer) (stdin io.WriteCloser, wait func() error, err error)
}

// Launchers returns one srun for all nodes, or else a launcher for each node, in their order.
func (l Launch) Launchers() (list []Launcher) {
	if l.Command == "" && !l.Local {
		return []Launcher{l.launcher(l.Nodes, append(l.srun(), l.Argv...))}
	}
	for _, node := range l.Nodes {
		var prefix []string
		if !l.Local {
			prefix = strings.Fields(strings.ReplaceAll(l.Command, "{node}", node))
		}
		list = append(list, l.launcher([]string{node}, slices.Concat(prefix, l.Argv, []string{"--", node})))
	}
	return list
}

// srun returns the command for a step that shares the nodes with the job's other steps and survives the loss of a node.
func (l Launch) srun() []string {
	argv, n := []string{"srun"}, fmt.Sprint(len(l.Nodes))
	if l.Job != "" {
		argv = append(argv, "--jobid="+l.Job)
	}
	return append(argv, "--overlap", "--nodes="+n, "--ntasks="+n, "--ntasks-per-node=1", "--nodelist="+strings.Join(l.Nodes, ","),
		"--mem=0", "--cpu-bind=none", "--mpi=none", "--no-kill", "--kill-on-bad-exit=0", "--wait=0")
}

// killDelay is the time between SIGTERM, which srun passes on to its tasks, and SIGKILL.
const killDelay = 2 * time.Second

func (l Launch) launcher(nodes, argv []string) Launcher {
	return Launcher{nodes, func(ctx context.Context, stdout, stderr io.Writer) (io.WriteCloser, func() error, error) {
		cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
		cmd.Stderr, cmd.WaitDelay = stderr, killDelay
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		if l.Log != nil {
			cmd.Stderr = l.Log
		}
		in, err := cmd.StdinPipe()
		if err != nil {
			return nil, nil, err
		}
		if l.Detach {
			cmd.Stdout, cmd.SysProcAttr = stdout, &syscall.SysProcAttr{Setsid: true}
			cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
			return in, func() error { return waitFor(cmd) }, cmd.Start()
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return nil, nil, err
		}
		wait := func() error {
			defer context.AfterFunc(ctx, func() { _ = out.Close() })() // a process that hangs may hold the other end
			_, _ = io.Copy(stdout, out)
			return waitFor(cmd)
		}
		return in, wait, cmd.Start()
	}}
}

// waitFor waits for a launcher to exit. Pipes that stay open are not an error, because the master process of a shared
// ssh connection keeps them open.
func waitFor(cmd *exec.Cmd) error {
	if err := cmd.Wait(); !errors.Is(err, exec.ErrWaitDelay) {
		return err
	}
	return nil
}

// Simulated returns a launcher that is a function of this process, so that tests can have a thousand nodes and a fake
// clock. The channel kill is closed when a real launcher would be killed.
func Simulated(nodes []string, run func(stdin io.Reader, stdout, stderr io.Writer, kill <-chan struct{}) error) Launcher {
	return Launcher{nodes, func(ctx context.Context, stdout, stderr io.Writer) (io.WriteCloser, func() error, error) {
		r, w := io.Pipe()
		return w, func() error {
			defer r.Close()
			return run(r, stdout, stderr, ctx.Done())
		}, nil
	}}
}
