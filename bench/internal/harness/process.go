package harness

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"
)

// CanRun reports whether the programs of another file system are installed and can run: they need root.
func CanRun(programs ...string) bool {
	return os.Geteuid() == 0 && !slices.ContainsFunc(programs, func(p string) bool {
		_, err := exec.LookPath(p)
		return err != nil
	})
}

// Command returns a command that the terminal's Ctrl-C does not reach. This process ends it, in order or through ctx.
func Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, name, args...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return c
}

func run(ctx context.Context, name string, args ...string) error {
	out, err := Command(ctx, name, args...).CombinedOutput()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}

// Shell returns a command that runs a line of the shell in a directory. The shell changes to it:
// this process may serve the mount, and cannot between fork and exec.
func Shell(ctx context.Context, dir, line string) *exec.Cmd {
	return exec.CommandContext(ctx, "sh", "-c", `cd "$0" && `+line, dir)
}

// Retry calls do until it succeeds, for a minute.
func Retry(ctx context.Context, do func() error) error {
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if err := do(); err == nil || ctx.Err() != nil || time.Since(began) > time.Minute {
			return err
		}
	}
}
