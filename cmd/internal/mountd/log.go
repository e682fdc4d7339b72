package mountd

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"

	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
)

// A mount in the background has no terminal. Its log, and the Go runtime's output after a crash, go to the first of
// these that applies:
//
//	log=FILE                       the mount option
//	journalctl -t rfs-mount        where systemd runs
//	/var/log/rfs/mount-DIR.log     else; for users ~/.local/state/rfs/mount-DIR.log

// journal is the socket from which systemd's journal takes streams of lines.
const journal = "/run/systemd/journal/stdout"

// Priorities of the journal: see syslog(3).
const (
	priorityError = 3
	priorityInfo  = 6
)

// init redirects crash output to the log as early as possible. It can rely on the form of os.Args, which
// MountInBackground has built.
func init() {
	if os.Getenv(ReadyFD) == "" || len(os.Args) < 3 {
		return
	}
	dir, opts := os.Args[len(os.Args)-1], ""
	if i := slices.Index(os.Args, "-o"); i > 0 {
		opts = os.Args[i+1]
	}
	mo, _ := mount.ParseOptions(mount.Options{}, opts, true) // the command reports the error
	f, err := openMountLog(mo.Log, dir, priorityError)
	if err != nil {
		return // a mount without a log is better than none
	}
	_ = debug.SetCrashOutput(f, debug.CrashOptions{})
	_ = f.Close() // the runtime has its own descriptor
}

var errNoLog = errors.New("mount option log")

// mountLog returns the log of a mount on dir. path is the mount option log, or "".
func mountLog(path, dir string, verbose bool) (*slog.Logger, func(), error) {
	level := "info"
	if verbose {
		level = "debug"
	}
	cfg := config.Log{Level: level, Format: "text"}
	if path == "" && inForeground() {
		return node.NewLogger(os.Stderr, cfg), func() {}, nil
	}
	f, err := openMountLog(path, dir, priorityInfo)
	switch {
	case err == nil:
		return node.NewLogger(f, cfg), func() { _ = f.Close() }, nil
	case path != "":
		return nil, nil, fmt.Errorf("%w: %w", errNoLog, err)
	}
	return slog.New(slog.DiscardHandler), func() {}, nil // a mount without a log is better than none
}

// openMountLog opens the log for a background mount on dir. path is the mount option log, or "". priority applies only
// if the log goes to the journal.
func openMountLog(path, dir string, priority int) (f *os.File, err error) {
	if path == "" {
		if f, err := journalStream(journal, "rfs-mount", priority); err == nil {
			return f, nil
		}
		if path, err = defaultLog(dir); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o640)
}

// defaultLog returns the path of the log file for a mount on dir, and creates the file's directory.
func defaultLog(dir string) (string, error) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	logs, err := logDir()
	if err != nil {
		return "", err
	}
	name := strings.ReplaceAll(strings.Trim(abs, "/"), "/", "-")
	return filepath.Join(logs, "mount-"+name+".log"), os.MkdirAll(logs, 0o750)
}

func logDir() (string, error) {
	if os.Geteuid() == 0 {
		return "/var/log/rfs", nil
	}
	if state := os.Getenv("XDG_STATE_HOME"); state != "" {
		return filepath.Join(state, "rfs"), nil
	}
	home, err := os.UserHomeDir()
	return filepath.Join(home, ".local", "state", "rfs"), err
}

// journalStream returns a file whose lines go to systemd's journal under a name, like those of systemd-cat(1).
func journalStream(socket, name string, priority int) (*os.File, error) {
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	// The lines are: identifier, unit, priority, whether lines begin with a priority, and whether to forward them to
	// syslog, kmsg and the console.
	if _, err := fmt.Fprintf(c, "%s\n\n%d\n0\n0\n0\n0\n", name, priority); err != nil {
		return nil, err
	}
	return c.File()
}
