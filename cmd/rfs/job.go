package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/base/pause"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/raftmeta/attr"
)

func newJob(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "job", Short: "Create, list and end the spaces of jobs",
		Long: `A job's space is a directory of its own, with an owner and a time to live. A batch system creates it
before the job, and ends it afterwards. "rfs mount --job" mounts it alone.

These commands need a key with the role "member" or "scheduler" (rfsd cluster key --help). "rfs job show" also works on a mount without one,
and "rfs job broadcast" needs none.`,
		Example: `  rfs job create 4711 --owner alice --ttl 3d
  rfs mount --job 4711 /scratch
  rfs job end 4711`,
	}
	for _, sub := range []*cobra.Command{newJobCreate(o), newJobLs(o), newJobShow(o), newJobExtend(o), newJobEnd(o), newJobSweep(o)} {
		c.AddCommand(o.withRecalls(sub))
	}
	c.AddCommand(newStageIn(o), newStageOut(o), newJobTop(o), newJobLimit(o),
		newJobBroadcast(o), newJobBroadcastNode())
	return c
}

const forceHelp = "end the space after that time even if clients have it mounted"

func newJobCreate(o *options) *cobra.Command {
	var owner, size, count string
	var ttl time.Duration
	var s attr.JobSpec
	var birth func() attr.Birth
	c := &cobra.Command{
		Use:   "create JOB",
		Short: "Create the space of a job, and print its path",
		Long: `Create the directory /jobs/JOB, which only its owner can use, and print its path. JOB is the job's number, or any
name of up to 250 letters, digits and "._-" that does not begin with "." or "-".

The command can be repeated: if the job has a space of the same owner, that stays as it is. After the time of --ttl
the space ends by itself, but not while a client has it mounted. "rfs status" warns a day earlier, and the extended
attribute user.rfs.expires of the directory has the time.

In a cluster with several metadata groups, the space goes to one with little load. With --spread, the directories that are made directly
in it go to different groups, those of one node to the same. Renames and hard links between them can then fail with EXDEV.`,
		Example: "  rfs job create 4711 --owner 1000:1000 --size 2TiB --files 5M --ttl 3d\n  rfs job create 4711_12 --owner alice --pool fast\n  rfs job create 4712 --owner alice --spread",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) (err error) {
			s.Name, s.TTL, s.Birth = args[0], ttl, birth()
			if s.UID, s.GID, err = admin.ParseOwner(owner); err != nil {
				return err
			}
			if err := attr.CheckJobName(s.Name); err != nil {
				return cli.Usage("%w", err)
			}
			if s.Limit, err = admin.ParseLimit(size, count); err != nil {
				return cli.Usage("job create: %w", err)
			}
			return o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
				j, err := cl.Meta.CreateJob(ctx, s)
				return answer(o, c, j, err, func(w io.Writer, j attr.JobSpace) { fmt.Fprintln(w, j.Path) })
			})(c, args)
		},
	}
	f := c.Flags()
	f.StringVar(&owner, "owner", "", "`USER[:GROUP]` whose space it is: names or numbers; by default the user's own group")
	f.StringVar(&size, "size", "0", "limit the sum of the files' sizes to `SIZE`, like 2TiB; 0: no limit")
	f.StringVar(&count, "files", "0", "limit the files and directories to `NUMBER`, like 500k or 5M; 0: no limit")
	f.Var(when.Until(&ttl), "ttl", "end the space by itself after this time, like 12h or 3d (default: never)")
	f.BoolVar(&s.Force, "force", false, forceHelp)
	f.StringVar(&s.Pool, "pool", "", "store the files in the pool `NAME`")
	birth = o.birthFlags(c, "space", "one with little load")
	_ = c.RegisterFlagCompletionFunc("pool", o.complete(inMap(poolNames)))
	return c
}

func newJobLs(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the spaces of all jobs, also those that are being removed",
		Example: "  rfs job ls\n  rfs job ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: listing(o, admin.ShowJobs, func(ctx context.Context, cl *node.Cluster) ([]attr.JobSpace, error) {
			return cl.Meta.Jobs(ctx, "")
		}),
	}
}

func newJobShow(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "show JOB", Short: "Show the space of a job, and those that were kept",
		Long: `Show the space of a job, and those that were kept. It compares the bytes that programs have read and written there
with those that the nodes have fetched and stored for them, and says what to change where these are far more.

Without a readable cluster key, or with --local, the mounts of this node answer. They show the spaces that you may enter, with local
paths. A mount of one job shows that job only.`,
		Example: "  rfs job show 4711\n  rfs job show --local $SLURM_JOB_ID\n  rfs job show 4711 --json", Args: cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(jobNames),
		RunE: func(c *cobra.Command, args []string) error {
			if !o.asksMount() {
				return o.withCluster(o.showJob)(c, args)
			}
			var pools []string
			show := func(w io.Writer, all []attr.JobSpace) {
				for i := range all {
					admin.ShowJob(w, &all[i], pools[i])
				}
			}
			return askMounts(o, c, show, func(m *admin.Mounts) (all []attr.JobSpace, err error) {
				found, err := m.Jobs(c.Context(), args[0])
				for _, j := range found {
					all, pools = append(all, j.JobSpace), append(pools, j.PoolName)
				}
				return all, err
			})
		},
	}
	c.Flags().BoolVar(&o.local, "local", false, "ask a mount, with your own permissions (default without a readable cluster key)")
	return c
}

// showJob is `rfs job show` with a key.
func (o *options) showJob(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
	all, err := cl.Meta.Jobs(ctx, args[0])
	if errors.Is(err, rfs.ErrPermission) {
		err = fmt.Errorf("%w; --local asks a mount instead", err)
	}
	if err == nil && len(all) == 0 {
		err = fmt.Errorf("job %s has no space: %w: `rfs job ls` lists those that there are", args[0], rfs.ErrNotFound)
	}
	if err != nil {
		return err
	}
	m, err := cl.Meta.RefreshMap(ctx)
	if err != nil {
		return err
	}
	return o.print(c.OutOrStdout(), all, func(w io.Writer) {
		for i := range all {
			pool := ""
			if p := m.Pool(all[i].Pool); p != nil {
				pool = p.Name
			}
			admin.ShowJob(w, &all[i], pool)
		}
	})
}

func newJobExtend(o *options) *cobra.Command {
	var ttl time.Duration
	var force, forever bool
	c := &cobra.Command{
		Use: "extend JOB", Short: "Set how long a space lasts from now on",
		Long:    "Set how long a space lasts, counted from now. The command also works for spaces that \"rfs job end --keep\" has kept.",
		Example: "  rfs job extend 4711 --ttl 1d\n  rfs job extend 4711 --forever", Args: cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(jobNames),
		PreRunE: func(*cobra.Command, []string) error {
			if forever == (ttl > 0) {
				return cli.Usage("job extend: say how long the space lasts, like --ttl 1d, or --forever")
			}
			return nil
		},
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			j, err := cl.Meta.ExtendJob(ctx, args[0], ttl, force)
			return answer(o, c, j, err, func(w io.Writer, j attr.JobSpace) { fmt.Fprintf(w, "%s: %s\n", j.Path, admin.EndsAt(&j)) })
		}),
	}
	c.Flags().Var(when.Until(&ttl), "ttl", "the time that is left, like 12h or 3d")
	c.Flags().BoolVar(&forever, "forever", false, "the space does not end by itself")
	c.Flags().BoolVar(&force, "force", false, forceHelp)
	return c
}

func newJobEnd(o *options) *cobra.Command {
	var keep time.Duration
	c := &cobra.Command{
		Use: "end JOB...", Short: "End the space of a job, whatever it holds",
		Long: `End the space of a job. Its path is gone when the command returns, and the cluster removes the files in the
background, also those that processes still have open. "rfs job ls" shows how far that is.

With --keep the files can be read for some time, under the path that the command prints.

If the job has no space any more, the command succeeds.`,
		Example: "  rfs job end 4711\n  rfs job end 4711 --keep 1d", Args: cli.Args(cobra.MinimumNArgs(1)),
		ValidArgsFunction: o.complete(jobNames),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			ended, errs := []attr.JobSpace{}, []error(nil)
			for _, name := range args {
				j, err := cl.Meta.EndJob(ctx, name, keep)
				switch {
				case errors.Is(err, rfs.ErrNotFound):
					fmt.Fprintf(c.ErrOrStderr(), "job %s has no space\n", cli.Name(name))
				case err != nil:
					errs = append(errs, err)
				default:
					ended = append(ended, j)
				}
			}
			return errors.Join(append(errs, o.print(c.OutOrStdout(), ended, func(w io.Writer) {
				for i := range ended {
					if j := &ended[i]; j.State == attr.JobKept {
						fmt.Fprintf(w, "%s: %s\n", j.Path, admin.EndsAt(j))
					}
				}
			}))...)
		}),
	}
	c.Flags().Var(when.Until(&keep), "keep", "keep the files readable for this time, like 1d")
	return c
}

func newJobSweep(o *options) *cobra.Command {
	var from string
	var yes, force bool
	c := &cobra.Command{
		Use: "sweep", Short: "End the spaces of jobs that the batch system no longer knows",
		Long: `List the spaces of jobs that the batch system no longer knows; with --yes, end them. Such spaces are left when
the end of a job was missed.

The living jobs are what "` + strings.Join(admin.Squeue, " ") + `" prints or, with --jobs, the words in a
file or on standard input, as PBS has them, too: 4711.server keeps the space 4711, 4712[7].server keeps 4712_7, and
4712[].server keeps those of the whole array. Only spaces are swept whose names begin with a digit. Those that clients have
mounted stay, and so do those that "rfs job end --keep" has kept. After "rfsd cluster recover", the recovered spaces
stay for 7 days. SQUEUE_* and SLURM_CLUSTERS are ignored.`,
		Example: "  rfs job sweep\n  rfs job sweep --yes\n  qselect | rfs job sweep --jobs - --yes",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			gone, err := admin.Sweepable(ctx, cl, from, c.InOrStdin(), force)
			if err != nil {
				return err
			}
			for i := 0; yes && i < len(gone); i++ {
				if gone[i], err = cl.Meta.EndJob(ctx, gone[i].Name, 0); err != nil {
					return err
				}
			}
			return o.print(c.OutOrStdout(), gone, func(w io.Writer) {
				admin.ShowJobs(w, gone)
				if len(gone) > 0 && !yes {
					fmt.Fprintln(w, "--yes ends them")
				}
			})
		}),
	}
	c.Flags().StringVar(&from, "jobs", "", "read the living jobs from `FILE` (-: standard input)")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "end the spaces")
	c.Flags().BoolVar(&force, "force", false, "also end spaces that are mounted, and accept an empty list of living jobs")
	return c
}

// topEvery is how often `rfs job top` refreshes a terminal.
const topEvery = 2 * time.Second

func newJobTop(o *options) *cobra.Command {
	var most int
	var every time.Duration
	var users bool
	c := &cobra.Command{
		Use: "top", Short: "Show the jobs that use the file system most",
		Long: `Show what programs do in the mounts of the heaviest jobs, averaged over the last five seconds or so. The load of a job
is the number of its requests that are under way. Mounts for no job, put and get count as the job "-". Requests
that the kernel answers from its cache are not counted.

In a terminal the command shows them again every 2 s, until Ctrl-C. With --json it prints the rates, and the sums
since the metadata leader began, by job, user and operation.`,
		Example: "  rfs job top\n  rfs job top --users -n 20\n  rfs job top --json | jq '.[] | select(.op == \"write\") | [.job, .bytes_per_second]'",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, args []string) error {
			if most < 0 {
				return cli.Usage("job top: -n %d: want a number of jobs, or 0 for all", most)
			}
			out := c.OutOrStdout()
			tty := cli.Terminal(out)
			if tty != nil && !o.json && !c.Flags().Changed("every") {
				every = topEvery
			}
			show := o.withCluster(func(ctx context.Context, _ *cobra.Command, cl *node.Cluster, _ []string) error {
				all, err := cl.Meta.TopJobs(ctx, most)
				if err != nil {
					return err
				}
				return o.print(out, all, func(w io.Writer) {
					if tty != nil && every > 0 {
						fmt.Fprint(tty, "\x1b[H\x1b[J")
					}
					admin.ShowTop(w, all, users)
				})
			})
			err := show(c, args)
			for err == nil && every > 0 && pause.For(c.Context(), every) { // Ctrl-C is how it ends
				err = show(c, args)
			}
			return err
		},
	}
	c.Flags().IntVarP(&most, "number", "n", 10, "show `N` jobs (0: all)")
	c.Flags().Var(when.Span(&every, 0), "every", "show them again after each TIME, like 5s, until Ctrl-C; 0s: once")
	c.Flags().BoolVar(&users, "users", false, "show each user of a job by itself")
	return c
}
