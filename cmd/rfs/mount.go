package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
)

// readyFD names the environment variable with the descriptor on which a process in the background
// reports to the one that started it: one line with the error, or an empty line if it is ready.
const readyFD = "RFS_READY_FD"

const mountHelp = `If the cluster does not answer, requests wait, like on an NFS hard mount, and jobs continue after the
outage. With -o soft,timeo=600 they fail with EIO after 60 seconds instead.

Options for -o and /etc/fstab:

    hard                       wait for ever if the cluster does not answer (default)
    soft, timeo=N              fail with EIO after N tenths of a second instead
    ro, noatime, noexec, suid, dev
                               as for other file systems; suid and dev are off by default
    remount                    change these five options of a mount: rfs mount -o remount,ro DIR
    strictatime                update the access time whenever a file was read, not only as relatime does
    allow_other, noallow_other let other users use the mount, or not (default for root: allow_other)
    dirsync                    tell the cluster of each new, removed or renamed file before the call returns.
                               By default changes in a directory that no other client uses may reach it some
                               milliseconds later, or at fsync
    cache=none                 send each read and write to the rfs client, so that all nodes see the same
                               bytes (default)
    cache=page                 let the kernel cache the bytes that it has read
    attr_timeout=S, entry_timeout=S
                               let the kernel cache attributes and names for S seconds (default 0: all nodes
                               see changes at once)
    max_read=BYTES, max_background=N
                               limits of FUSE requests
    config=FILE, key=FILE, transport=auto|rdma|roce|dpdk|tcp, log=FILE
                               use these instead of the configuration's
    metrics=HOST:PORT          serve /metrics for Prometheus and /debug/pprof at this address (default: none)`

func newMount(o *options) *cobra.Command {
	var lists []string
	var source, job string
	var background bool
	c := &cobra.Command{
		Use:   "mount DIR",
		Short: "Mount the file system",
		Long: `Mount the file system on DIR, and serve it until "rfs umount", umount(8), Ctrl-C or SIGTERM ends the mount.
Unwritten data is written first. With --background the command returns once the file system is mounted.

"mount -t rfs SOURCE DIR" also mounts in the background. SOURCE is a client configuration file, a list of
metadata replicas HOST:PORT,..., or "rfs" for the default configuration.

With --job the mount shows only the space of a job (rfs job create), and all that it does is counted for the job.

` + mountHelp + "\n\n" + cli.ExitHelp,
		Example: `  rfs mount /scratch
  rfs mount --job 4711 /scratch
  rfs mount --background -o noatime,soft,timeo=600 /scratch
  mount -t rfs /etc/rfs/client.toml /scratch
  echo '/etc/rfs/client.toml /scratch rfs _netdev,nofail 0 0' >> /etc/fstab`,
		Args: cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			opts := strings.Join(lists, ",")
			if job == "" && c.Flags().Changed("job") { // an unset variable of a script: without a job, all files would be mounted
				return cli.Usage("mount --job: the name of the job is empty")
			}
			if mo, err := mount.ParseOptions(mount.Options{}, opts, true); err == nil && mo.Remount {
				return mount.Remount(args[0], opts, false)
			}
			if background {
				flags := append(mountFlags(o), "-o", opts)
				if job != "" {
					flags = append(flags, "--job", job)
				}
				return mountInBackground(c.Context(), flags, args[0], 0)
			}
			return serveMount(c.Context(), o, args[0], opts, source, job)
		},
	}
	c.Flags().StringArrayVarP(&lists, "options", "o", nil, "mount `OPTIONS`, separated by commas")
	c.Flags().BoolVarP(&background, "background", "b", false, "return once the file system is mounted")
	c.Flags().StringVar(&job, "job", "", "mount only the space of `JOB`")
	_ = c.RegisterFlagCompletionFunc("job", o.complete(jobNames))
	c.Flags().StringVar(&source, "source", "", "device name for /proc/mounts")
	_ = c.Flags().MarkHidden("source") // mount.rfs uses it
	return c
}

// mountFlags returns the flags for o, for the process in the background.
func mountFlags(o *options) (args []string) {
	for flag, v := range map[string]string{"--config": o.config, "--key-file": o.keyFile, "--meta": strings.Join(o.meta, ",")} {
		if v != "" {
			args = append(args, flag, v)
		}
	}
	if o.timeout > 0 {
		args = append(args, "--timeout", o.timeout.String())
	}
	return args
}

// mountInBackground starts `rfs mount` as a process in the background, and waits until the file system is mounted.
func mountInBackground(ctx context.Context, args []string, dir string, orphaned syscall.Signal) error {
	return inBackground(ctx, "mount "+dir, orphaned, slices.Concat([]string{"mount"}, args, []string{"--", dir})...)
}

// inBackground starts rfs with args as a process in the background, which does what, and waits until that is ready. The process gets
// the signal orphaned, unless that is 0, when the calling thread ends.
func inBackground(ctx context.Context, what string, orphaned syscall.Signal, args ...string) error {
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
	cmd.Env = append(os.Environ(), readyFD+"=3")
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
	return &exitError{errors.New(message), cmd.ProcessState.ExitCode()}
}

// exitError is an error of another rfs process, with its exit code.
type exitError struct {
	error
	code int
}

func (e *exitError) Is(target error) bool { return target == cli.ErrUsage && e.code == cli.ExitUsage }

// serveMount mounts the file system and serves it until it is unmounted or ctx ends. A second signal cuts off
// programs that still use the mount.
func serveMount(ctx context.Context, o *options, dir, opts, source, job string) (err error) {
	report := readyReporter()
	defer func() { report(err) }()
	mo, err := mount.ParseOptions(mount.DefaultOptions(os.Geteuid() == 0), opts, strings.Contains(opts, "x-rfs-sloppy"))
	if err != nil {
		return cli.Usage("%w", err)
	}
	cfg, err := mountConfig(o, &mo)
	if err != nil {
		return err
	}
	log, closeLog, err := mountLog(mo.Log, dir, o.verbose)
	if err != nil {
		return err
	}
	defer closeLog()
	if mo.Metrics != "" {
		stop, err := node.ServeMetrics(mo.Metrics)
		if err != nil {
			return fmt.Errorf("mount option metrics=%s: %w", mo.Metrics, err)
		}
		defer stop()
	}
	fs, root, err := openRoot(ctx, cfg, job, log)
	if err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	fs.ctx = context.WithoutCancel(ctx) // a signal unmounts, and unwritten data is still written
	if source == "" {
		source = "rfs:" + fs.Map().ClusterID.String()[:8]
	}
	m, err := mount.Mount(mount.Config{FS: fs.FS, Alone: true, Root: root, Point: dir, Source: source, Options: mo, Log: log})
	if err != nil {
		return errors.Join(err, fs.close())
	}
	fs.cluster.Meta.CountBy(m.Usage)
	if end, err := announceEnd(m.Point()); err == nil {
		defer end.Close()
	} else {
		log.Info("rfs umount will not wait until all is written", "err", err)
	}
	if !report(nil) { // a prolog that waited too long was killed: its job may run elsewhere, or never
		return errors.Join(fmt.Errorf("mount %s: the command that asked for it has ended", dir), m.Unmount(ctx), fs.close())
	}
	if os.Getenv(readyFD) == "" {
		fmt.Fprintf(os.Stderr, "rfs: mounted on %s; Ctrl-C unmounts\n", m.Point())
	}
	return errors.Join(serveUntil(ctx, m), fs.close())
}

// openRoot is open for a mount. It returns the inode of the directory that the mount shows.
func openRoot(ctx context.Context, cfg config.Client, job string, log *slog.Logger) (*files, rfs.InodeID, error) {
	if job == "" {
		fs, err := open(ctx, cfg, log)
		return fs, rfs.RootInode, err
	}
	c, err := node.Connect(cfg, log)
	if err != nil {
		return nil, 0, err
	}
	fs, space, err := c.JobFiles(ctx, job)
	if err != nil {
		return nil, 0, errors.Join(err, c.Close())
	}
	return &files{fs, c, ctx}, space.Inode, nil
}

// serveUntil unmounts when ctx ends. After another signal, or a minute, it cuts off programs that still use the mount.
func serveUntil(ctx context.Context, m *mount.Server) error {
	select {
	case <-m.Done():
		return nil
	case <-ctx.Done():
	}
	force, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	force, stop := notify(force)
	defer stop()
	return m.Unmount(force)
}

// mountConfig returns the configuration with the changes that the flags and mount options ask for.
func mountConfig(o *options, mo *mount.Options) (config.Client, error) {
	flags := *o
	if mo.Config != "" {
		flags.config = mo.Config
	}
	if mo.KeyFile != "" {
		flags.keyFile = mo.KeyFile
	}
	cfg, err := flags.client()
	if err != nil {
		return cfg, err
	}
	if mo.Pool != "" {
		return cfg, cli.Usage("mount option pool=%s: new files go to their directory's pool: rfs mkdir --pool %s DIR", mo.Pool, mo.Pool)
	}
	if mo.Transport != "" {
		cfg.Transport.Mode = mo.Transport
	}
	cfg.DirSync = cfg.DirSync || mo.DirSync
	if mo.Soft {
		cfg.Soft, cfg.Timeout = true, config.Duration{Duration: mo.Timeout}
	}
	if o.timeout > 0 {
		cfg.Soft, cfg.Timeout = true, config.Duration{Duration: o.timeout}
	}
	mo.Soft, mo.Timeout = cfg.Soft, cfg.Timeout.Duration
	if err := cfg.Validate(); err != nil {
		return cfg, cli.Usage("%w", err)
	}
	return cfg, nil
}

// readyReporter returns the function that reports the result of the mount to the process that started
// this one, and returns false if that has ended. Its first call also closes the standard streams, which belong to that process; later
// calls do nothing.
func readyReporter() func(error) bool {
	if os.Getenv(readyFD) != "3" {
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

func newUmount(o *options) *cobra.Command {
	var lazy, rmdir bool
	c := &cobra.Command{
		Use:     "umount DIR",
		Aliases: []string{"unmount"},
		Short:   "Unmount the file system and write unwritten data",
		Long: `Unmount the file system, and wait until its unwritten data is written and its session has ended. With --lazy the
command does not wait.

A mount namespace that was made meanwhile, such as that of a container, may have a copy of the mount. The mount ends only with
that copy, unless --rmdir takes it away.`,
		Example: "  rfs umount /scratch",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			wait := func() error { return nil }
			if !lazy {
				wait = awaitEnd(c.Context(), args[0], c.ErrOrStderr())
			}
			err := mount.Detach(args[0], lazy)
			if err != nil {
				return err
			}
			if rmdir {
				err = os.Remove(args[0])
			}
			return errors.Join(err, wait())
		},
	}
	c.Flags().BoolVarP(&lazy, "lazy", "l", false, "remove the mount from the directory tree now; it ends when no program uses it any more")
	c.Flags().BoolVar(&rmdir, "rmdir", false, "then remove DIR, which takes the mount out of all other mount namespaces, too")
	return c
}
