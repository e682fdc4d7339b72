// Package child runs a server in a child process that does not outlive this process, even if this one is killed.
package child

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
)

// Find returns the path of a program. It looks in this program's directory, then in ../sbin, and then on PATH.
func Find(name string) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	dir := filepath.Dir(self)
	for _, place := range []string{filepath.Join(dir, name), filepath.Join(dir, "../sbin", name), name} {
		if path, err := exec.LookPath(place); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is neither in %s nor on PATH: install the package %[1]s, or run `make` in the source of rfs", name, dir)
}

// A Process is a running server.
type Process struct {
	cmd   *exec.Cmd
	ended chan struct{}
	err   error // the result of Wait; set before ended is closed
}

// Start starts cmd in a process group of its own. So Ctrl-C reaches only this process, which can end its servers in
// order.
func Start(cmd *exec.Cmd) (*Process, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	p, started := &Process{cmd: cmd, ended: make(chan struct{})}, make(chan error)
	go func() {
		// The kernel sends Pdeathsig when the thread that has started the process ends.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		if started <- err; err == nil {
			p.err = cmd.Wait()
			close(p.ended)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return p, nil
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Ended is closed when the process has ended.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// patience is the time that a process has between SIGTERM and SIGKILL.
const patience = time.Minute

// Stop terminates the process and waits for it. It returns an error if the process had already exited, or does not
// exit cleanly on SIGTERM.
func (p *Process) Stop() error {
	name := filepath.Base(p.cmd.Path)
	if errors.Is(p.cmd.Process.Signal(syscall.SIGTERM), os.ErrProcessDone) {
		<-p.ended
		return fmt.Errorf("%s has ended too early: %v", name, p.cmd.ProcessState)
	}
	defer time.AfterFunc(patience, func() { _ = p.cmd.Process.Kill() }).Stop()
	<-p.ended
	if s, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); p.err == nil || ok && s.Signal() == syscall.SIGTERM {
		return nil
	}
	return fmt.Errorf("%s: %w", name, p.err)
}
