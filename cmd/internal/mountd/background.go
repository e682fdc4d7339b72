package mountd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"rfs/internal/cli"
)

// ReadyFD is the environment variable that gives a background process the descriptor for reporting to its parent. The
// process writes one line there: its error, or an empty line when it is ready.
const ReadyFD = "RFS_READY_FD"

// MountInBackground starts `rfs mount` as a process in the background, and waits until the file system is mounted.
func MountInBackground(ctx context.Context, args []string, dir string, orphaned syscall.Signal) error {
	return InBackground(ctx, "mount "+dir, orphaned, slices.Concat([]string{"mount"}, args, []string{"--", dir})...)
}

// InBackground starts rfs with args in the background, and waits until the new process is ready. what describes the
// process in error messages. If orphaned is not 0, the process gets that signal when the calling thread ends.
func InBackground(ctx context.Context, what string, orphaned syscall.Signal, args ...string) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	cmd := exec.Command(exe, args...)
	cmd.ExtraFiles = []*os.File{w}
	cmd.Env = append(os.Environ(), ReadyFD+"=3")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: orphaned}
	err = cmd.Start()
	_ = w.Close()
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })
	defer stop()
	line, err := bufio.NewReader(r).ReadString('\n')
	message := strings.TrimSpace(line)
	switch {
	case err == nil && message == "":
		return cmd.Process.Release()
	case message == "":
		werr := cmd.Wait()
		return errors.Join(ctx.Err(), fmt.Errorf("%s: the process in the background ended before it was ready: %w", what, werr))
	}
	_ = cmd.Wait()
	return &ExitError{errors.New(message), cmd.ProcessState.ExitCode()}
}

// ExitError is an error of another rfs process, with its exit code.
type ExitError struct {
	error
	Code int
}

// Is makes the error match cli.ErrUsage if the other process exited with the code for wrong usage.
func (e *ExitError) Is(target error) bool { return target == cli.ErrUsage && e.Code == cli.ExitUsage }

// ReadyReporter returns a function that reports the result of the mount to the parent process. The function returns
// false if the parent has ended. Its first call also closes the standard streams, which belong to the parent; later
// calls do nothing.
func ReadyReporter() func(error) bool {
	if os.Getenv(ReadyFD) != "3" {
		return func(error) bool { return true }
	}
	w := os.NewFile(3, "ready")
	reported := false
	return func(err error) bool {
		if reported {
			return true
		}
		reported = true
		message := ""
		if err != nil {
			message = strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		_, werr := io.WriteString(w, message+"\n")
		_ = w.Close()
		if null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0); err == nil {
			for fd := range 3 {
				_ = syscall.Dup3(int(null.Fd()), fd, 0)
			}
			_ = null.Close()
		}
		return werr == nil
	}
}
