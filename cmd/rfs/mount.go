package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/mountd"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/handover"
	"rfs/mount"
)

const mountHelp = `If the cluster does not answer, requests wait, like on an NFS hard mount, and jobs continue after the
outage. With -o soft,timeo=600 they fail with EIO after 60 seconds instead.

Options for -o and /etc/fstab:

    hard                       wait for ever if the cluster does not answer (default)
    soft, timeo=N              fail with EIO after N tenths of a second instead
    ro, noatime, noexec, suid, dev
                               as for other file systems; suid and dev are off by default
    remount                    change these five options of a mount: rfs mount -o remount,ro DIR.
                               Through mount(8), as by systemctl reload, it also upgrades to the installed rfs
    strictatime                update the access time whenever a file was read, not only as relatime does
    allow_other, noallow_other let other users use the mount, or not (default for root: allow_other)
    dirsync                    tell the cluster of each new, removed or renamed file before the call returns.
                               By default changes in a directory that no other client uses may reach it some
                               milliseconds later, or at fsync
    flock, localflock          locks of flock and fcntl hold on all nodes (default), or only on this one.
                               localflock makes reading small files cheaper, and has all writes use FUSE
    cache=auto                 let the kernel's page cache answer short, repeated and mapped reads, and send
                               streams and writes to the rfs client. All nodes see the same bytes (default)
    cache=none                 the same, but only small files and programs are read through the page cache
    cache=page                 let the kernel cache all bytes that it has read, and check them at each open
    cache_dir=DIR, cache_size=SIZE
                               keep up to SIZE of what was read in DIR on a local disk, e.g. 500G. All nodes
                               still see the same bytes; see rfs cache
    attr_timeout=S, entry_timeout=S
                               let the kernel cache attributes and names for S seconds (default 0: all nodes
                               see changes at once)
    max_read=BYTES, max_background=N
                               limits of FUSE requests
    noring, ring               refuse programs that bypass FUSE, or serve them (default)
    ring_memory=SIZE, rings=N  what one user may share with the mount for that: bytes (default: an eighth of
                               the node's memory), and rings, buffers and connections (default 4096)
    ring_poll=TIME             watch a ring that long for its next request, e.g. 50us; it keeps a processor
                               busy (default 0)
    cpus=LIST                  run only on these processors, e.g. 0-1:64-65 (default: those of the command)
    norevive                   end the mount if its process is killed. By default one in the background goes on
                               with a new process, and only calls that have lost something fail
    detached                   answer the commands of processes that do not see the mount; for rfs job stage-in
    userns                     mount as the root of a user namespace, and take its ids for those of the cluster
    kernel=VERSION             use only what FUSE offers in this Linux, e.g. 5.14, to try a job as on older nodes
    snapshot=NAME              mount this snapshot of the root, or of the job's space, read-only
    as_of=TIME                 mount the newest snapshot from that time or before, like 14:00 or 2027-03-02T14:00,
                               or 2h for two hours ago
    config=FILE, key=FILE, transport=auto|rdma|roce|dpdk|tcp, log=FILE
                               use these instead of the configuration's
    metrics=HOST:PORT          serve /metrics for Prometheus and /debug/pprof at this address (default: none)`

func newMount(o *options) *cobra.Command {
	var m mounting
	c := &cobra.Command{
		Use:   "mount DIR",
		Short: "Mount the file system",
		Long: `Mount the file system on DIR, and serve it until "rfs umount", umount(8), Ctrl-C or SIGTERM ends the mount.
Unwritten data is written first. With --background the command returns once the file system is mounted.

"mount -t rfs SOURCE DIR" also mounts in the background. SOURCE is a client configuration file, a list of
metadata replicas HOST:PORT,..., or "rfs" for the default configuration.

With --job the mount shows only the space of a job (rfs job create), and all that it does is counted for the job.

With --upgrade this program takes over a running mount, and reads its configuration again. Jobs keep their open files,
locks and mappings, and notice only a pause. If the new process fails to take over, the old one goes on.

` + mountHelp + "\n\n" + cli.ExitHelp,
		Example: `  rfs mount /scratch
  rfs mount --job 4711 /scratch
  rfs mount --job 4711 --as-of 14:00 /mnt/then
  rfs mount --background -o noatime,soft,timeo=600 /scratch
  rfs mount --upgrade
  mount -t rfs /etc/rfs/client.toml /scratch
  echo '/etc/rfs/client.toml /scratch rfs _netdev,nofail 0 0' >> /etc/fstab`,
		Args: cli.Args(func(c *cobra.Command, args []string) error {
			if m.upgrade {
				return cobra.MaximumNArgs(1)(c, args)
			}
			return cobra.ExactArgs(1)(c, args)
		}),
		RunE: func(c *cobra.Command, args []string) error {
			if m.upgrade {
				return upgradeMounts(o, c, args)
			}
			return m.run(o, c, args[0])
		},
	}
	c.Flags().StringArrayVarP(&m.lists, "options", "o", nil, "mount `OPTIONS`, separated by commas")
	c.Flags().BoolVarP(&m.background, "background", "b", false, "return once the file system is mounted")
	c.Flags().StringVar(&m.job, "job", "", "mount only the space of `JOB`")
	_ = c.RegisterFlagCompletionFunc("job", o.complete(jobNames))
	c.Flags().StringVar(&m.asOf, "as-of", "", asOfHelp)
	c.Flags().BoolVar(&m.upgrade, "upgrade", false, "let this program take over the running mount on DIR, or all of your mounts")
	c.Flags().StringVar(&m.source, "source", "", "device name for /proc/mounts")
	_ = c.Flags().MarkHidden("source") // mount.rfs uses it
	c.Flags().BoolVar(&m.takeOver, mountd.TakeOverFlag, false, "be the successor of the mount that has started this process")
	_ = c.Flags().MarkHidden(mountd.TakeOverFlag)
	c.Flags().BoolVar(&m.revive, mountd.ReviveFlag, false, "be the successor of a mount's process that has died")
	_ = c.Flags().MarkHidden(mountd.ReviveFlag)
	return c
}

// mounting has the flags of `rfs mount`.
type mounting struct {
	lists                                 []string
	source, job, asOf                     string
	background, upgrade, takeOver, revive bool
}

func (m *mounting) run(o *options, c *cobra.Command, dir string) error {
	if c.Flags().Changed("as-of") {
		if _, err := when.ParseTime(m.asOf, time.Now()); err != nil {
			return cli.Usage("--as-of %s: %w", cli.Name(m.asOf), err)
		}
		m.lists = append(m.lists, "as_of="+m.asOf)
	}
	opts := strings.Join(m.lists, ",")
	// An empty --job is probably a script's unset variable. Accepting it would mount the whole file system.
	if m.job == "" && c.Flags().Changed("job") {
		return cli.Usage("mount --job: the name of the job is empty")
	}
	if mo, err := mount.ParseOptions(mount.Options{}, opts, true); err == nil && mo.Remount {
		return mount.Remount(dir, opts, false)
	}
	flags := append(mountFlags(o), "-o", opts)
	if m.job != "" {
		flags = append(flags, "--job", m.job)
	}
	if m.background {
		return mountd.MountInBackground(c.Context(), flags, dir, 0)
	}
	if o.verbose {
		flags = append(flags, "--verbose")
	}
	r := mountd.Request{Dir: dir, Options: opts, Source: m.source, Job: m.job, Verbose: o.verbose, Flags: flags, Config: o.mountConfig}
	if m.takeOver {
		return mountd.TakeOver(c.Context(), r)
	} else if m.revive {
		return mountd.Revive(c.Context(), r)
	}
	return mountd.Serve(c.Context(), r)
}

// upgradeMounts carries out `rfs mount --upgrade`.
func upgradeMounts(o *options, c *cobra.Command, args []string) error {
	for _, flag := range []string{"options", "background", "job", "as-of", "config", "key-file", "meta"} {
		if c.Flags().Changed(flag) {
			return cli.Usage("mount --upgrade keeps the mount as it was made: leave --%s out", flag)
		}
	}
	if slices.Contains(args, "") { // a script's unset variable must not mean all mounts
		return cli.Usage("mount --upgrade: the directory is empty")
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	done, err := mountd.Upgrade(c.Context(), cmp.Or(args...), handover.Upgrade{Program: program}, c.ErrOrStderr())
	if len(done) == 0 && err == nil {
		fmt.Fprintln(c.ErrOrStderr(), "rfs: you have no mount of rfs on this node")
	}
	return errors.Join(err, answer(o, c, append([]mountd.Upgraded{}, done...), nil, mountd.ShowUpgraded))
}

// mountFlags converts o back into command-line flags for the background process.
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

// mountConfig returns the configuration with the changes that the flags and mount options ask for.
func (o *options) mountConfig(mo *mount.Options) (config.Client, error) {
	flags := *o
	flags.config = cmp.Or(mo.Config, flags.config)
	flags.keyFile = cmp.Or(mo.KeyFile, flags.keyFile)
	mo.Config = flags.configPath()
	cfg, err := flags.client()
	if err != nil {
		return cfg, err
	}
	if mo.Pool != "" {
		return cfg, cli.Usage("mount option pool=%s: new files go to their directory's pool: rfs mkdir --pool %s DIR", mo.Pool, mo.Pool)
	}
	cfg.Transport.Mode = cmp.Or(mo.Transport, cfg.Transport.Mode)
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

func newUmount(o *options) *cobra.Command {
	var lazy, rmdir bool
	c := &cobra.Command{
		Use:     "umount DIR",
		Aliases: []string{"unmount"},
		Short:   "Unmount the file system and write unwritten data",
		Long: `Unmount the file system, and wait until its unwritten data is written and its session has ended. The command fails
if a mount in the background, without -o norevive, could not write it all. With --lazy it does not wait.

A mount namespace that was made meanwhile, such as that of a container, may have a copy of the mount. The mount ends only with
that copy, unless --rmdir takes it away.`,
		Example: "  rfs umount /scratch",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			return mountd.Unmount(c.Context(), args[0], lazy, rmdir, c.ErrOrStderr())
		},
	}
	c.Flags().BoolVarP(&lazy, "lazy", "l", false, "remove the mount from the directory tree now; it ends when no program uses it any more")
	c.Flags().BoolVar(&rmdir, "rmdir", false, "then remove DIR, which takes the mount out of all other mount namespaces, too")
	return c
}
