package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/base/when"
	"rfs/internal/cli"
)

const preloadLibrary = "librfs-preload.so"

// The exit codes of env(1) for a command that does not start.
const exitCannotRun, exitNoCommand = 126, 127

// ignored lists the signals that were ignored when the process started, as under nohup(1). They must be ignored again
// before exec, because main installs handlers for them, and exec resets handled signals to their defaults.
var ignored = slices.DeleteFunc([]os.Signal{syscall.SIGHUP, syscall.SIGINT}, func(s os.Signal) bool { return !signal.Ignored(s) })

// The command inherits the state of the thread that calls exec. Only the first thread is sure to have the parent's
// timer slack and death signal.
func init() {
	if slices.Contains(os.Args, "run") {
		runtime.LockOSThread()
	}
}

func newRun() *cobra.Command {
	var debug bool
	var poll time.Duration
	c := &cobra.Command{
		Use:   "run [--debug] [--poll TIME] -- COMMAND...",
		Short: "Run a program whose reads and writes bypass FUSE",
		Long: `Run a program with ` + preloadLibrary + ` added to LD_PRELOAD. The program and its children then read and write files
on rfs through memory that they share with the mount. Other files, and statically linked programs, work as without it.
It needs no key and no configuration. Put it behind srun or mpirun, so that each node uses its own library.

The library is taken from the directory of rfs itself, or from lib64 or lib beside that directory.

The exit code is the program's. It is 126 if the program cannot be run, and 127 if it is not found.`,
		Example: `  rfs run -- python3 train.py
  srun -N 16 rfs run -- ./simulate input.nml
  mpirun -n 64 rfs run -- ior -t 1m -b 1g -o /scratch/ior
  rfs run --debug -- dd if=/scratch/big of=/dev/null bs=1M`,
		Args: cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			if poll > 250*time.Millisecond || poll > 0 && poll < time.Microsecond {
				return cli.Usage("run: --poll %v: want 1us to 250ms, like 50us, or 0", poll)
			}
			self, err := os.Executable()
			if err != nil {
				return err
			}
			library, err := findPreload(filepath.Dir(self))
			if err != nil {
				return err
			}
			err = os.Setenv("LD_PRELOAD", addPreload(os.Getenv("LD_PRELOAD"), library))
			if debug {
				err = errors.Join(err, os.Setenv("RFS_PRELOAD_DEBUG", "1"))
			}
			if c.Flags().Changed("poll") {
				err = errors.Join(err, os.Setenv("RFS_POLL_US", strconv.FormatInt(poll.Microseconds(), 10)))
			}
			if err != nil {
				return err
			}
			return become(args)
		},
	}
	c.Flags().SetInterspersed(false)
	c.Flags().BoolVar(&debug, "debug", false, "have the library say on standard error why a file goes through FUSE")
	c.Flags().Var(when.Span(&poll, 0), "poll", "spin for up to `TIME` before a thread sleeps for an answer of the mount; it pays only where cores are idle")
	return c
}

// findPreload returns the path of the preload library that belongs to the programs in a directory.
func findPreload(bin string) (string, error) {
	places := []string{bin, bin + "/../lib64", bin + "/../lib"}
	multiarch, _ := fs.Glob(os.DirFS(bin+"/../lib"), "*-linux-*") // the pattern is valid
	for _, name := range multiarch {
		places = append(places, bin+"/../lib/"+name)
	}
	for _, dir := range places {
		path := filepath.Join(dir, preloadLibrary)
		if _, err := os.Stat(path); err != nil {
			continue
		}
		if strings.ContainsAny(path, " :") {
			return "", fmt.Errorf("run: LD_PRELOAD cannot name %q, since the path has a space or a colon: install rfs in another directory", path)
		}
		return path, nil
	}
	return "", fmt.Errorf("run: %s is not in %s, nor in lib64 or lib beside it: install the package rfs, or run `make` where there is a C compiler", preloadLibrary, cli.Name(bin))
}

// addPreload appends the library to a value of LD_PRELOAD, and removes any other copy of it. The library comes last,
// so that tracers and sanitizers still see each call.
func addPreload(old, library string) string {
	all := strings.FieldsFunc(old, func(r rune) bool { return r == ' ' || r == ':' })
	all = slices.DeleteFunc(all, func(path string) bool { return filepath.Base(path) == preloadLibrary })
	return strings.Join(append(all, library), ":")
}

// become replaces the process with a command, searching PATH as execvp(3) does. It returns only on error.
func become(args []string) error {
	for _, s := range ignored {
		signal.Ignore(s)
	}
	dirs := []string{""}
	if args[0] != "" && !strings.Contains(args[0], "/") {
		dirs = strings.Split(cmp.Or(os.Getenv("PATH"), "/bin:/usr/bin"), ":")
	}
	var failure error
	for _, dir := range dirs {
		path := args[0]
		if dir != "" {
			path = dir + "/" + path
		}
		err := syscall.Exec(path, args, os.Environ())
		if errors.Is(err, syscall.ENOEXEC) { // a script without "#!"
			err = syscall.Exec("/bin/sh", append([]string{"sh", "--", path}, args[1:]...), os.Environ())
		}
		if failure == nil && !errors.Is(err, syscall.ENOENT) && !errors.Is(err, syscall.ENOTDIR) {
			failure = err
		}
	}
	if failure == nil {
		return cli.WithCode(fmt.Errorf("run: %q: command not found", args[0]), exitNoCommand)
	}
	return cli.WithCode(fmt.Errorf("run: %q: %w", args[0], failure), exitCannotRun)
}
