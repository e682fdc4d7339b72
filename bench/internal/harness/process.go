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

	"rfs/internal/base/pause"
)

// CanRun reports whether the programs of another file system are installed and can run: they need root.
func CanRun(programs ...string) bool {
	return os.Geteuid() == 0 && !slices.ContainsFunc(programs, func(p string) bool {
		_, err := exec.LookPath(p)
		return err != nil
	})
}

// Command returns a command that the terminal's Ctrl-C does not reach, so that this process can clean up in order.
func Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, name, args...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return c
}

func run(ctx context.Context, name string, args ...string) error {
	return runCommand(ctx, name, Command(ctx, name, args...))
}

// runCommand runs c. The returned error includes name and the command's output.
func runCommand(ctx context.Context, name string, c *exec.Cmd) error {
	out, err := c.CombinedOutput()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}

// Shell returns a command that runs a script in a directory on a mount. The shell changes the directory itself,
// because this process may serve the mount, and could not answer between fork and exec.
func Shell(ctx context.Context, dir, line string) *exec.Cmd {
	return exec.CommandContext(ctx, "sh", "-c", `cd "$0" && `+line, dir)
}

// startLimit is how long a server may take to start.
const startLimit = 2 * time.Minute

// retry calls do until it succeeds, for at most startLimit.
func retry(ctx context.Context, do func() error) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	for err := do(); err != nil; err = do() {
		if !pause.For(ctx, 50*time.Millisecond) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
	return nil
}
