package command

import (
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"

	"rfs/bench/internal/harness"
	"rfs/bench/internal/sweep"
	"rfs/internal/cli"
)

const sweepHelp = `Look for cliffs: pairs of neighbouring points whose cost differs by more than 2 times beyond their bytes.
The sweep starts from each of these workloads:

    read-files, write-files, overwrite-files   64 files of 16 KiB, each in one call; fewer files if they are large
    read-stream, write-stream                  a file of 16 MiB, in up to 1024 calls of 1 MiB
    read-samples, update                       128 reads or writes of 4 KiB, at random in a file of 16 MiB
    append-lines                               64 times open, append 64 bytes, close

From there it walks along one axis at a time:

    size     of the file, 1 KiB to 1 GiB
    call     the size of a read or write, 16 bytes to 4 MiB
    order    forward, backward, strided, random
    way      syscall (read and write), stdio (the same behind a buffer of st_blksize), mmap
    open     O_RDONLY, O_WRONLY, O_RDWR, O_TRUNC, O_APPEND, O_DIRECT
    age      absent (the writer creates it), new (made by this mount), old (by an earlier one), synced (with fsync),
             cloned (as by cp), snapshot (read in a snapshot, or written after one)
    place    plain, job (a job's space with limits), user (under a user's quota)
    second   another client: none, has-read (has read the files), reader or writer (still has them open)

Each point runs on a new mount, and the bytes are checked. Its time lasts from the first open to the last close.
A cliff is measured again until it has held in all rounds. A cost of under 8 ms, or a few dozen requests, is no cliff.

The file systems are rfs 4+2 in this process and, for root, GlusterFS 4+2 and MooseFS x3 where they are installed.
--workloads, --axes and --max-size shorten a run. Snapshots, places and counts exist only for this rfs.
With --dir there is no second client, and the files leave the page cache instead of getting a new mount.
Cliffs do not change the exit code.`

func newSweep() *cobra.Command {
	o := sweep.Options{MaxSize: 1 << 30}
	var only []string
	var dir, page string
	c := &cobra.Command{
		Use:   "sweep",
		Short: "Look for small changes in the use of files that cost much",
		Long:  sweepHelp,
		Example: `  rfs-bench sweep --html sweep.html
  rfs-bench sweep --only rfs --stores /var/tmp --at place=job
  rfs-bench sweep --counts --workloads update --axes age,second --json
  rfs-bench sweep --dir /lustre/ada --max-size 64MiB`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if o.Rounds < 1 || o.MaxSize < 1<<10 {
				return cli.Usage("--rounds must be at least 1, and --max-size at least 1KiB")
			}
			if dir != "" && (o.ByCounts || o.Store != "" || len(only) > 0) {
				return cli.Usage("--counts, --stores and --only are for the file systems that the sweep starts: leave them out with --dir")
			}
			if err := checkWritable(page); err != nil {
				return cli.Usage("--html: %w", err)
			}
			o.Progress, o.Systems = c.ErrOrStderr(), []harness.Starter{harness.RFS(false)}
			if dir != "" {
				o.Store, o.Systems = dir, []harness.Starter{{Name: dir, Start: harness.NewBare}}
			} else if !o.ByCounts {
				o.Systems = append(o.Systems, harness.Peers(o.Progress)...)
			}
			if o.Systems, err = harness.Only(o.Systems, only); err != nil {
				return cli.Usage("--only: %w", err)
			}
			r, err := sweep.Run(c.Context(), o)
			if r == nil {
				return err
			}
			return errors.Join(err, report(c, r, nil, func(w io.Writer, r *sweep.Report) { r.Table(w) }), writePage(page, r.Page))
		},
	}
	f := c.Flags()
	f.StringSliceVar(&only, "only", nil, "measure only file systems whose names contain one of these `WORDS`")
	f.StringVar(&o.Store, "stores", "", "keep the data of all file systems below `DIR`, on a disk, instead of in memory")
	f.StringVar(&dir, "dir", "", "measure the mounted file system that has `DIR` instead")
	f.StringSliceVar(&o.Workloads, "workloads", nil, "start only from the workloads with these `NAMES`")
	f.StringSliceVar(&o.Axes, "axes", nil, "walk only along the axes with these `NAMES`")
	f.StringSliceVar(&o.At, "at", nil, "start from other `VALUES`, like place=job,call=1000; workloads that cannot have them are left out")
	f.Var((*sizeFlag)(&o.MaxSize), "max-size", "`SIZE` of the largest file")
	f.IntVar(&o.Rounds, "rounds", 3, "`NUMBER` of measurements in which a cliff must hold")
	f.BoolVar(&o.ByCounts, "counts", false, "compare the requests and bytes of rfs instead of times, which also works on a busy machine")
	f.StringVar(&page, "html", "", "also draw the map into `FILE`, a page that needs no network")
	_, _ = c.MarkFlagDirname("dir"), c.MarkFlagDirname("stores")
	for flag, words := range map[string][]string{"workloads": sweep.WorkloadNames(), "axes": sweep.AxisNames(), "at": sweep.Settings()} {
		_ = c.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
	}
	return c
}

func newSweepWorker() *cobra.Command {
	return &cobra.Command{
		Use:    sweep.WorkerCommand,
		Hidden: true,
		Args:   cli.Args(cobra.NoArgs),
		RunE:   func(*cobra.Command, []string) error { return sweep.Work(os.Stdin, os.Stdout) },
	}
}
