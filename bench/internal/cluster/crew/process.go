package crew

import (
	"errors"
	"io"
	"os/exec"
	"syscall"
	"time"
)

// A Process runs the workers of some nodes.
type Process struct {
	Nodes []string
	// Run returns when the workers have ended, or soon after kill is closed.
	Run func(in io.Reader, out, log io.Writer, kill <-chan struct{}) error
}

// Command returns the process of a command.
func Command(nodes, argv []string) Process {
	return Process{nodes, func(in io.Reader, out, log io.Writer, kill <-chan struct{}) error {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = out, log, time.Second
		// Without a terminal ssh asks for no password, and Ctrl-C does not end it before the worker has cleaned up.
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		stdin, err := cmd.StdinPipe()
		if err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		go func() {
			_, _ = io.Copy(stdin, in) // Wait reports a command that has ended
			stdin.Close()
		}()
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		select {
		case err = <-ended:
		case <-kill:
			err = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) // srun passes it on
		}
		if errors.Is(err, exec.ErrWaitDelay) { // the master of ssh's shared connections keeps the pipes
			return nil
		}
		return err
	}}
}
